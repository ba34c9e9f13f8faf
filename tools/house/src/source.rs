//! The files of the repository, and the code in them without its comments and string literals.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Folders that hold nothing of this repository's own.
pub(crate) const SKIPPED: [&str; 4] = ["target", ".git", "node_modules", "corpus"];
/// What is read; of all other files only the sizes are known.
const READ: [&str; 4] = [".rs", ".md", ".toml", ".edits"];

/// The files, by their paths from the root on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    pub(crate) texts: BTreeMap<String, String>,
    /// Bytes of every file.
    pub(crate) sizes: BTreeMap<String, u64>,
}

/// A file of Rust code.
#[derive(Clone, Debug)]
pub(crate) struct Code<'t> {
    pub(crate) path: &'t str,
    pub(crate) text: &'t str,
    /// The same lines, with blanks for comments and for what stands in quotes.
    pub(crate) code: String,
    /// Built for tests only.
    pub(crate) is_test: bool,
}

impl Tree {
    pub(crate) fn read(root: &Path) -> Tree {
        let mut tree = Tree::default();
        tree.add_folder(root, "");
        assert!(tree.texts.len() > 100, "the repository was found: {} files", tree.texts.len());
        tree
    }

    fn add_folder(&mut self, folder: &Path, prefix: &str) {
        for entry in std::fs::read_dir(folder).expect("a folder can be listed") {
            let path = entry.expect("a folder can be listed").path();
            let name =
                path.file_name().expect("an entry has a name").to_string_lossy().into_owned();
            let key = format!("{prefix}{name}");
            if path.is_dir() {
                if !SKIPPED.contains(&name.as_str()) {
                    self.add_folder(&path, &format!("{key}/"));
                }
                continue;
            }
            self.sizes.insert(key.clone(), path.metadata().map_or(0, |metadata| metadata.len()));
            if READ.iter().any(|ending| name.ends_with(ending)) {
                let text = std::fs::read_to_string(&path).expect("a text can be read");
                self.texts.insert(key, text);
            }
        }
    }

    /// Whether there is a file or folder of this path.
    pub(crate) fn has(&self, path: &str) -> bool {
        let folder = format!("{path}/");
        path.is_empty()
            || self.sizes.contains_key(path)
            || self
                .sizes
                .range(folder.clone()..)
                .next()
                .is_some_and(|(at, _)| at.starts_with(&folder))
    }

    /// All Rust code, tests and tools included.
    pub(crate) fn code(&self) -> Vec<Code<'_>> {
        let files = self.texts.iter().filter(|(path, _)| path.ends_with(".rs"));
        let mut all: Vec<Code<'_>> = files
            .map(|(path, text)| Code { path, text, code: without_words(text), is_test: false })
            .collect();
        let for_tests: BTreeSet<String> = all.iter().flat_map(test_modules).collect();
        for file in &mut all {
            let module = file.path.trim_end_matches(".rs");
            let is_declared = |test: &String| {
                module == test
                    || module.strip_prefix(test.as_str()).is_some_and(|rest| rest.starts_with('/'))
            };
            file.is_test = is_for_tests(file.path) || for_tests.iter().any(is_declared);
        }
        all
    }

    /// The product's code: no tests, benches, examples or tools for developers.
    pub(crate) fn product(&self) -> Vec<Code<'_>> {
        let mut all = self.code();
        all.retain(|file| {
            !file.is_test && (file.path.starts_with("src/") || file.path.contains("/src/"))
        });
        all.retain(|file| is_product(file.path));
        for file in &mut all {
            if let Some(end) = file.code.find("#[cfg(test)]\nmod tests {") {
                file.code.truncate(end);
            }
        }
        all
    }
}

/// Of the tools only `figures` counts, because users run it too.
fn is_product(path: &str) -> bool {
    path.starts_with("tools/figures/") || !(path.starts_with("tools/") || path.starts_with("fuzz/"))
}

fn is_for_tests(path: &str) -> bool {
    let parts: Vec<&str> = path.split('/').collect();
    let (file, folders) = parts.split_last().expect("a path has a part");
    folders.iter().any(|folder| ["tests", "benches", "examples"].contains(folder))
        || *file == "tests.rs"
        || file.ends_with("_tests.rs")
}

/// The paths, without their ending, of the modules that `file` declares for tests only.
fn test_modules(file: &Code<'_>) -> Vec<String> {
    let folder = match file.path.rsplit_once('/') {
        Some((folder, "mod.rs" | "lib.rs" | "main.rs")) => folder,
        _ => file.path.trim_end_matches(".rs"),
    };
    let mut lines = file.code.lines().map(str::trim).peekable();
    let mut found = Vec::new();
    while let Some(line) = lines.next() {
        if line != "#[cfg(test)]" {
            continue;
        }
        let declared = lines.peek().and_then(|next| next.strip_suffix(';'));
        let name = declared.and_then(|next| next.rsplit_once("mod ")).map(|(_, name)| name);
        found.extend(name.map(|name| format!("{folder}/{name}")));
    }
    found
}

/// `text` with blanks for comments and for what stands in quotes; its lines stay where they are.
fn without_words(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let end = match bytes[at] {
            b'/' if bytes[at..].starts_with(b"//") => find(bytes, at, b"\n"),
            b'/' if bytes[at..].starts_with(b"/*") => find(bytes, at, b"*/") + 2,
            b'"' => quoted_end(bytes, at),
            b'r' if !follows_name(bytes, at) => raw_end(bytes, at),
            b'\'' => char_end(bytes, at),
            _ => at,
        };
        if end == at {
            out.push(bytes[at]);
            at += 1;
        } else {
            let end = end.min(bytes.len());
            out.extend(bytes[at..end].iter().map(|byte| if *byte == b'\n' { b'\n' } else { b' ' }));
            at = end;
        }
    }
    String::from_utf8(out).expect("only whole characters are left out")
}

fn find(bytes: &[u8], from: usize, wanted: &[u8]) -> usize {
    let found = bytes[from..].windows(wanted.len()).position(|window| window == wanted);
    found.map_or(bytes.len(), |distance| from + distance)
}

fn follows_name(bytes: &[u8], at: usize) -> bool {
    at > 0 && (bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'_')
}

/// Behind the text in quotes that begins at `at`.
fn quoted_end(bytes: &[u8], at: usize) -> usize {
    let mut end = at + 1;
    while end < bytes.len() && bytes[end] != b'"' {
        end += if bytes[end] == b'\\' { 2 } else { 1 };
    }
    end + 1
}

/// Behind the raw text that begins at `at`; `at` itself where none does.
fn raw_end(bytes: &[u8], at: usize) -> usize {
    let hashes = bytes[at + 1..].iter().take_while(|byte| **byte == b'#').count();
    if bytes.get(at + 1 + hashes) != Some(&b'"') {
        return at;
    }
    let closing = [&b"\""[..], &vec![b'#'; hashes]].concat();
    find(bytes, at + 2 + hashes, &closing) + closing.len()
}

/// Behind the character that begins at `at`; `at` itself for a lifetime.
fn char_end(bytes: &[u8], at: usize) -> usize {
    if bytes.get(at + 1) == Some(&b'\\') {
        return find(bytes, at + 3, b"'") + 1;
    }
    // One character of up to four bytes.
    (at + 2..=at + 5).find(|end| bytes.get(*end) == Some(&b'\'')).map_or(at, |end| {
        let inner = std::str::from_utf8(&bytes[at + 1..end]);
        if inner.is_ok_and(|inner| inner.chars().count() == 1) { end + 1 } else { at }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_texts_are_blanked() {
        let text = "a /* b */ c // d\ne \"f // \\\" g\" h r#\"i \" j\"# k 'l' '\\'' 'ä' &'m n";
        let code = without_words(text);
        let words: Vec<&str> = code.split_whitespace().collect();
        assert_eq!(words, ["a", "c", "e", "h", "k", "&'m", "n"]);
        assert_eq!(code.lines().count(), 2);
    }
}
