//! Words that only this project used, and that now have the field's names.

use std::collections::BTreeSet;

use crate::Finding;
use crate::source::{Code, Tree};

const LIST: &str = include_str!("words.list");

/// Where the list itself is written and read.
const SELF: &str = "tools/house/";
/// What was measured once keeps the words of its day.
const PAST: &str = "results/";
/// The deprecated names of an old release, which must stay as they were, and the programs that use
/// them.
const DEPRECATED: [&str; 2] = ["src/client/", "tests/it/apis/deprecated_client.rs"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Name,
    Module,
    Part,
    Text,
}

/// A word, and what to write instead.
struct Word {
    kind: Kind,
    old: &'static str,
    new: &'static str,
}

fn words() -> Vec<Word> {
    let lines = LIST.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let word = |line: &'static str| {
        let (kind, rest) = line.split_once(' ')?;
        let (old, new) = rest.split_once(": ")?;
        let kind = match kind {
            "name" => Kind::Name,
            "file" => Kind::Module,
            "part" => Kind::Part,
            "text" => Kind::Text,
            _ => return None,
        };
        Some(Word { kind, old, new })
    };
    lines.map(|line| word(line).unwrap_or_else(|| panic!("no word: {line}"))).collect()
}

const KEYWORDS: [&str; 9] =
    ["struct", "enum", "trait", "type", "fn", "mod", "const", "static", "macro_rules!"];

/// What a line defines, with whether that is a module.
fn item(line: &str) -> Option<(&str, bool)> {
    let mut words = line.split_whitespace().filter(|word| !word.starts_with("pub"));
    let keyword = words.find(|word| !["async", "unsafe", "extern", "default"].contains(word))?;
    let name = KEYWORDS.contains(&keyword).then(|| words.next())??;
    Some((head(name), keyword == "mod"))
}

/// The name at the front of `text`.
fn head(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    &text[..end]
}

/// The field or variant that a line within a `struct` or `enum` defines.
fn member(line: &str) -> &str {
    let line = match line.strip_prefix("pub") {
        Some(rest) if rest.starts_with('(') => rest.split_once(") ").map_or(rest, |(_, rest)| rest),
        Some(rest) if rest.starts_with(' ') => &rest[1..],
        _ => line,
    };
    head(line)
}

/// The names that a file defines, each with its line and whether it is a module.
fn defined<'c>(file: &'c Code<'_>) -> Vec<(usize, &'c str, bool)> {
    let mut found = Vec::new();
    let mut depth = 0;
    // The depth of the members of the type whose definition is open.
    let mut members: Option<i32> = None;
    for (line, number) in file.code.lines().zip(1..) {
        let trimmed = line.trim();
        if members == Some(depth) && !trimmed.starts_with(['}', '#']) {
            found.push((number, member(trimmed), false));
        }
        let defined = item(trimmed);
        found.extend(defined.map(|(name, is_module)| (number, name, is_module)));
        let opened = line.matches('{').count() as i32 - line.matches('}').count() as i32;
        let is_type = trimmed.contains("struct ") || trimmed.contains("enum ");
        depth += opened;
        if is_type && defined.is_some() && opened == 1 {
            members = Some(depth);
        } else if members.is_some_and(|members| depth < members) {
            members = None;
        }
    }
    found
}

fn in_names(file: &Code<'_>, words: &[Word]) -> Vec<Finding> {
    let mut found = Vec::new();
    for (line, name, is_module) in defined(file) {
        let is_meant = |word: &&Word| {
            word.old == name
                && (word.kind == Kind::Name || (word.kind == Kind::Module && is_module))
        };
        let word = words.iter().find(is_meant);
        found.extend(word.map(|word| Finding::new(file.path, line, describe(word))));
    }
    found
}

/// `_next_read_` for `next_read`, `NextRead` and `NEXT_READ`: between the `_` stand its words.
fn parts(name: &str) -> String {
    let mut parts = "_".to_owned();
    let mut ends_word = false;
    for c in name.chars() {
        if c.is_uppercase() && ends_word {
            parts.push('_');
        }
        ends_word = c.is_lowercase() || c.is_numeric();
        parts.extend(c.to_lowercase());
    }
    parts + "_"
}

fn in_parts(file: &Code<'_>, words: &[Word]) -> Vec<Finding> {
    let mut found = Vec::new();
    for (line, number) in file.code.lines().zip(1..) {
        let small = line.to_lowercase();
        let is_near = |word: &&Word| word.kind == Kind::Part && small.contains(word.old);
        for word in words.iter().filter(is_near) {
            let old = format!("_{}_", word.old);
            let mut names = line.split(|c: char| !c.is_alphanumeric() && c != '_');
            if names.any(|name| parts(name).contains(&old)) {
                found.push(Finding::new(file.path, number, describe(word)));
            }
        }
    }
    found
}

fn describe(word: &Word) -> String {
    format!("`{}`: {}", word.old, word.new)
}

/// What begins or ends a line of a comment or of a quoted text, and is no word of it.
const MARKERS: [&str; 4] = ["//", "///", "//!", "\\"];

/// The words of a line, in lower case.
fn prose(line: &str) -> String {
    let words = line.split_whitespace().filter(|word| !MARKERS.contains(word));
    words.collect::<Vec<_>>().join(" ").to_lowercase()
}

/// The comments and quoted texts of a line, of which `code` is what is left without them.
fn without_code(line: &str, code: &str) -> String {
    let is_code = |at: usize| code.as_bytes().get(at).is_some_and(|byte| *byte != b' ');
    line.char_indices().map(|(at, c)| if is_code(at) { ' ' } else { c }).collect()
}

fn in_text(path: &str, lines: &[String], words: &[Word]) -> Vec<Finding> {
    let texts = words.iter().filter(|word| word.kind == Kind::Text);
    let texts: Vec<(String, &Word)> = texts.map(|word| (word.old.to_lowercase(), word)).collect();
    let mut found = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        // A text may go on in the next line.
        let both = format!("{line} {}", lines.get(index + 1).map_or("", String::as_str));
        let begins_here = |old: &str| both.find(old).is_some_and(|at| at < line.len());
        let here = texts.iter().filter(|(old, _)| begins_here(old));
        found.extend(here.map(|(_, word)| Finding::new(path, index + 1, describe(word))));
    }
    found
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let words = words();
    let olds: BTreeSet<(Kind, &str)> = words.iter().map(|word| (word.kind, word.old)).collect();
    assert_eq!(olds.len(), words.len(), "a word stands in the list twice");
    let mut found = Vec::new();
    for file in tree.code().iter().filter(|file| !file.path.starts_with(SELF)) {
        if !DEPRECATED.iter().any(|path| file.path.starts_with(path)) {
            found.extend(in_names(file, &words));
            found.extend(in_parts(file, &words));
        }
        let lines = file.text.lines().zip(file.code.lines());
        let lines = lines.map(|(line, code)| prose(&without_code(line, code)));
        found.extend(in_text(file.path, &lines.collect::<Vec<_>>(), &words));
    }
    let is_document = |path: &str| !path.ends_with(".rs") && !path.starts_with(PAST);
    let documents = tree.texts.iter().filter(|(path, _)| is_document(path));
    for (path, text) in documents.filter(|(path, _)| !path.starts_with(SELF)) {
        let lines: Vec<String> = text.lines().map(prose).collect();
        found.extend(in_text(path, &lines, &words));
    }
    found
}
