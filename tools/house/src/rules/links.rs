//! Links in documents, their anchors, and the files of the code that documents name. Addresses on
//! the web are not opened.

use std::collections::{BTreeSet, HashMap};

use crate::Finding;
use crate::source::Tree;

/// The lines outside fenced code blocks, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    text.lines().enumerate().filter_map(move |(index, line)| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        (!fenced && !is_fence).then_some((index + 1, line))
    })
}

/// What GitHub makes of a heading: lower case, hyphens for spaces, no punctuation.
fn anchor(heading: &str) -> String {
    let text = heading.trim().to_lowercase();
    let kept = text.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// The anchors of a page; of equal headings the second one gets `-1`, and so on.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut seen: HashMap<String, usize> = HashMap::new();
    let headings = prose(text).filter_map(|(_, line)| {
        let title = line.trim_start_matches('#');
        (title.len() < line.len() && title.starts_with(' ')).then(|| anchor(title))
    });
    headings
        .map(|name| {
            let count = seen.entry(name.clone()).or_default();
            *count += 1;
            if *count == 1 { name } else { format!("{name}-{}", *count - 1) }
        })
        .collect()
}

/// Drops `code` spans: brackets in them are no links.
fn without_code(line: &str) -> String {
    line.split('`').step_by(2).collect::<Vec<_>>().join("`")
}

/// The targets of `[text](target)` and `![text](target)` in a line.
fn targets(line: &str) -> Vec<String> {
    let line = without_code(line);
    let parts = line.split("](").skip(1);
    parts.filter_map(|rest| Some(rest.split_once(')')?.0.trim().to_owned())).collect()
}

/// The path from the root on that `file`, written in `page`, means; `None` when it leads out of the
/// repository.
fn resolve(page: &str, file: &str) -> Option<String> {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in file.split('/').filter(|part| !part.is_empty() && *part != ".") {
        match part {
            ".." => _ = parts.pop()?,
            _ => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

fn leads_somewhere(tree: &Tree, page: &str, target: &str) -> bool {
    if target.contains("://") || target.starts_with("mailto:") {
        return true;
    }
    let (file, wanted) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { Some(page.to_owned()) } else { resolve(page, file) };
    let Some(path) = path else { return false };
    match wanted {
        "" => tree.has(&path),
        _ => tree.texts.get(&path).is_some_and(|text| anchors(text).contains(wanted)),
    }
}

/// Whether `name`, which stands in quotes in a document, is a file of the code that is not there.
/// Names begin at the repository, at a `src/`, or with the short name of a crate: `log/lib.rs` is
/// in `crates/loggos-log/src/`.
fn is_missing(tree: &Tree, name: &str) -> bool {
    let is_file = name.ends_with(".rs") && name.contains('/');
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "/_.-".contains(c));
    let in_crate =
        name.split_once('/').map(|(short, rest)| format!("crates/loggos-{short}/src/{rest}"));
    let below_src = format!("/src/{name}");
    let is_meant = |path: &String| {
        path == name
            || *path == below_src[1..]
            || path.ends_with(&below_src)
            || Some(path) == in_crate.as_ref()
    };
    is_file && is_plain && !tree.sizes.keys().any(is_meant)
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut found = Vec::new();
    for (page, text) in tree.texts.iter().filter(|(path, _)| path.ends_with(".md")) {
        let names_files = page.starts_with("docs/") || !page.contains('/');
        for (number, line) in prose(text) {
            let broken =
                targets(line).into_iter().filter(|link| !leads_somewhere(tree, page, link));
            found.extend(
                broken.map(|link| Finding::new(page, number, format!("leads nowhere: {link}"))),
            );
            let names = line.split('`').skip(1).step_by(2).filter(|_| names_files);
            let missing = names.filter(|name| is_missing(tree, name));
            found.extend(
                missing.map(|name| Finding::new(page, number, format!("no such file: {name}"))),
            );
        }
    }
    found
}
