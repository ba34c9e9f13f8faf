//! Source mutants: edits that insert known bugs into a copy of the repository.
//!
//! Bugs that no decorator can inject (see `mutants` in `loggos-sim`) require changing a line of
//! code. They are kept out of the source, in `tools/mutants/*.edits`. `house plant FOLDER` writes a
//! copy with all edits applied. When built with the `mutants` feature, that copy enables the
//! selected bug. `tools/hunt-mutants` does both steps. Guarantee: an edit that does not match
//! exactly one place is reported by the `mutants` rule, never skipped.
//!
//! In an edits file, `=== PATH` names the source file and `@@` begins an edit. Its lines are
//! prefixed as in a patch: a space for context, `-` for a removal and `+` for an addition. There
//! are no line numbers: an edit is located by its content.

use std::io;
use std::path::Path;

use crate::Finding;
use crate::source::{SKIPPED, Tree};

const FOLDER: &str = "tools/mutants/";
const ENDING: &str = ".edits";

/// A change of consecutive lines.
#[derive(Clone, Debug, Default)]
struct Edit {
    /// Where it stands, for findings.
    file: String,
    line: usize,
    /// The file that it changes.
    path: String,
    old: Vec<String>,
    new: Vec<String>,
}

impl Edit {
    /// Changes `lines`.
    ///
    /// # Errors
    /// In how many places its lines are, if that is not one.
    fn apply(&self, lines: &mut Vec<String>) -> Result<(), usize> {
        let starts = 0..=lines.len().saturating_sub(self.old.len());
        let found: Vec<usize> = starts.filter(|at| lines[*at..].starts_with(&self.old)).collect();
        match found[..] {
            [at] if !self.old.is_empty() => {
                lines.splice(at..at + self.old.len(), self.new.iter().cloned());
                Ok(())
            }
            _ => Err(found.len()),
        }
    }
}

/// The edits of a file, or the first line that is none.
fn parse(file: &str, text: &str) -> Result<Vec<Edit>, Finding> {
    let (mut edits, mut path) = (Vec::<Edit>::new(), String::new());
    for (index, line) in text.lines().enumerate() {
        let at = index + 1;
        if let Some(named) = line.strip_prefix("=== ") {
            named.clone_into(&mut path);
            continue;
        }
        if line == "@@" {
            let (file, path) = (file.to_owned(), path.clone());
            edits.push(Edit { file, line: at, path, ..Edit::default() });
            continue;
        }
        let (kind, rest) = line.split_at(line.len().min(1));
        match (kind, edits.last_mut().filter(|edit| edit.path == path)) {
            ("#", _) => {}
            (" " | "", Some(edit)) => {
                edit.old.push(rest.to_owned());
                edit.new.push(rest.to_owned());
            }
            ("-", Some(edit)) => edit.old.push(rest.to_owned()),
            ("+", Some(edit)) => edit.new.push(rest.to_owned()),
            _ => return Err(Finding::new(file, at, "neither an edit nor a comment")),
        }
    }
    Ok(edits)
}

/// The changed files with their new texts, and every edit that does not fit.
fn edited(tree: &Tree) -> (Vec<(String, String)>, Vec<Finding>) {
    let (mut changed, mut findings) = (Vec::<(String, Vec<String>)>::new(), Vec::new());
    let is_edits = |path: &String| path.starts_with(FOLDER) && path.ends_with(ENDING);
    for (file, text) in tree.texts.iter().filter(|(path, _)| is_edits(path)) {
        let edits = parse(file, text).unwrap_or_else(|finding| {
            findings.push(finding);
            Vec::new()
        });
        for edit in edits {
            let index = changed.iter().position(|(path, _)| *path == edit.path);
            let index = index.unwrap_or_else(|| {
                let text = tree.texts.get(&edit.path).map_or("", String::as_str);
                changed.push((edit.path.clone(), text.lines().map(str::to_owned).collect()));
                changed.len() - 1
            });
            if let Err(places) = edit.apply(&mut changed[index].1) {
                let what = format!("these lines are in {places} places of {}", edit.path);
                findings.push(Finding::new(&edit.file, edit.line, what));
            }
        }
    }
    let joined = changed.into_iter().map(|(path, lines)| (path, lines.join("\n") + "\n"));
    (joined.collect(), findings)
}

pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    edited(tree).1
}

/// Writes a copy of the repository with all mistakes to `to`. Files that are as they should be stay
/// untouched, so that little is built again.
///
/// # Errors
/// When a file cannot be read or written.
pub(crate) fn plant(tree: &Tree, root: &Path, to: &Path) -> io::Result<()> {
    let (changed, _) = edited(tree);
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        std::fs::create_dir_all(to.join(&folder))?;
        for entry in std::fs::read_dir(root.join(&folder))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
            if entry.file_type()?.is_dir() {
                if !SKIPPED.contains(&name.as_str()) {
                    folders.push(path);
                }
                continue;
            }
            let planted = changed.iter().find(|(of, _)| *of == path);
            let bytes = match planted {
                Some((_, text)) => text.clone().into_bytes(),
                None => std::fs::read(entry.path())?,
            };
            if std::fs::read(to.join(&path)).ok().as_ref() != Some(&bytes) {
                std::fs::write(to.join(&path), bytes)?;
            }
        }
    }
    Ok(())
}
