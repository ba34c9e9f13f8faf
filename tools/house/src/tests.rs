//! Checks that the repository passes every rule, and that each rule detects a deliberate violation.

use super::*;

/// A repository of these files.
fn tree(files: &[(&str, &str)]) -> Tree {
    let mut tree = Tree::default();
    for (path, text) in files {
        tree.texts.insert((*path).to_owned(), (*text).to_owned());
        tree.sizes.insert((*path).to_owned(), text.len() as u64);
    }
    tree
}

/// What the rule of this name says of these files: paths and findings.
fn found(rule: &str, files: &[(&str, &str)]) -> Vec<String> {
    let rule = rules::ALL.iter().find(|of| of.name == rule).expect("there is such a rule");
    let found = (rule.check)(&tree(files)).into_iter();
    found.map(|Finding { path, line, what }| format!("{path}:{line}: {what}")).collect()
}

#[test]
fn house_is_in_order() {
    let root = repository();
    let lines = complaints(&Tree::read(&root), &Exceptions::read(&root));
    assert!(lines.is_empty(), "tools/check-house says:\n{}", lines.join("\n"));
}

/// The first word of a kind in the list, and what is to be said of it. Not written out here, where
/// a renaming would reach it.
fn word(kind: &str) -> (&'static str, String) {
    let mut lines = include_str!("rules/words.list").lines();
    let line = lines.find_map(|line| line.strip_prefix(kind)).expect("there are such words");
    let (old, new) = line.trim_start().split_once(": ").expect("a word has a better one");
    (old, format!("`{old}`: {new}"))
}

#[test]
fn private_words_are_found() {
    let ((name, of_name), (file, of_file), (text, of_text)) =
        (word("name "), word("file "), word("text "));
    let good = format!("struct Fine {{\n    id: {name},\n}}\nfn f() {{\n    {file}();\n}}\n");
    assert_eq!(found("words", &[("src/a.rs", &good)]), [""; 0]);
    let bad =
        format!("pub(crate) struct {name} {{\n    pub {name}: u8,\n}}\nmod {file};\n// A {text}\n");
    let wanted = [(1, &of_name), (2, &of_name), (4, &of_file), (5, &of_text)];
    let wanted = wanted.map(|(line, what)| format!("src/a.rs:{line}: {what}"));
    assert_eq!(found("words", &[("src/a.rs", &bad)]), wanted);
    let page = text.to_uppercase();
    assert_eq!(found("words", &[("docs/a.md", &page)]), [format!("docs/a.md:1: {of_text}")]);
}

#[test]
fn words_in_names_messages_and_over_lines_are_found() {
    let ((part, of_part), (text, of_text)) = (word("part "), word("text "));
    let (begin, end) = text.split_once(' ').expect("the first text has two words");
    let code = [
        format!("fn un{part}() {{}}"),
        format!("const NO_{}: u8 = 1;", part.to_uppercase()),
        format!("// A {begin}"),
        format!("// {end}."),
        format!("f(\"{text}\");"),
    ];
    let code = code.join("\n");
    let wanted = [(2, &of_part), (3, &of_text), (5, &of_text)];
    let wanted = wanted.map(|(line, what)| format!("src/a.rs:{line}: {what}"));
    assert_eq!(found("words", &[("src/a.rs", &code)]), wanted);
    assert_eq!(found("words", &[("results/a.md", text)]), [""; 0]);
}

#[test]
fn long_lines_are_found() {
    let long = format!("{}\n{}\n", "ä".repeat(100), "b".repeat(101));
    assert_eq!(found("lines", &[("tests/a.rs", &long)]), ["tests/a.rs:2: 101 characters"]);
}

#[test]
fn circles_are_found() {
    let whole =
        ("src/p/mod.rs", "mod a;\nmod b;\nmod c;\npub use b::Name;\n#[cfg(test)]\nmod trial;\n");
    let c = ("src/p/c.rs", "use super::{a::X, Name};\n");
    let trial = ("src/p/trial.rs", "use super::b::Y;\n");
    let a = ("src/p/a.rs", "// super::b\nuse crate::q::Z;\nfn f() { super::Name::new() }\n");
    assert_eq!(
        found("circles", &[whole, a, c, trial, ("src/p/b.rs", "use super::trial::T;\n")]),
        [""; 0]
    );
    let wanted = ["src/p:0: a names b, which lead back", "src/p:0: b names a, which lead back"];
    assert_eq!(
        found("circles", &[whole, a, c, ("src/p/b/x.rs", "use super::super::a::X;\n")]),
        wanted
    );
}

#[test]
fn circles_are_found_through_groups() {
    let mut files = vec![
        ("src/p/mod.rs", "mod g;\nmod c;\npub use g::a::Name;\n"),
        ("src/p/g.rs", "pub mod a;\npub mod b;\n"),
        ("src/p/g/b.rs", "use crate::p::c::X;\n"),
        ("src/p/c.rs", "use super::Name;\n"),
        ("src/p/g/a.rs", ""),
    ];
    assert_eq!(found("circles", &files), [""; 0], "b names c, and c names a");
    files[4].1 = "use super::b::Y;\n";
    assert_eq!(found("circles", &files).len(), 3);
}

#[test]
fn misplaced_modules_are_found() {
    let good = ["src/a/mod.rs", "src/a/b.rs", "src/a/b/c.rs", "tests/it/harness.rs"];
    assert_eq!(found("modules", &good.map(|path| (path, ""))), [""; 0]);
    let bad = ["src/a/b/mod.rs", "src/c.rs", "src/c/d.rs"];
    let wanted = ["src/a/b/mod.rs:0: move it to src/a/b.rs", "src/c.rs:0: move it to src/c/mod.rs"];
    assert_eq!(found("modules", &bad.map(|path| (path, ""))), wanted);
}

#[test]
fn empty_comments_are_found() {
    let good =
        "/// What a client gets back.\nstruct A;\n/// Two\n/// lines.\nstruct B;\n// The id.\n";
    assert_eq!(found("comments", &[("src/a.rs", good)]), [""; 0]);
    assert_eq!(
        found("comments", &[("src/a.rs", "    /// The id.\n    id: u8,\n")]),
        ["src/a.rs:1: The id."]
    );
}

#[test]
fn broken_links_are_found() {
    let other = ("docs/other.md", "# A title, with `code`\n## Twice\n## Twice\n");
    let code = ("crates/loggos-base/src/ids.rs", "");
    let sound = "[a](other.md) [b](other.md#a-title-with-code) [c](other.md#twice-1) [d](#here)\n\
                 # Here\n[web](https://example.org/gone) `[no](a.md)`\n\
                 `base/ids.rs` [f](../crates)\n\
                 ```\n[no](b.md)\n```\n";
    assert_eq!(found("links", &[other, code, ("docs/page.md", sound)]), [""; 0]);
    for planted in ["gone.md", "other.md#gone", "#gone", "other.md#twice-2", "../../out.md"] {
        let page = format!("{sound}see [this]({planted})\n");
        let wanted = [format!("docs/page.md:8: leads nowhere: {planted}")];
        assert_eq!(found("links", &[other, code, ("docs/page.md", &page)]), wanted);
    }
    let page = format!("{sound}see `base/gone.rs`\n");
    let wanted = ["docs/page.md:8: no such file: base/gone.rs"];
    assert_eq!(found("links", &[other, code, ("docs/page.md", &page)]), wanted);
}

#[test]
fn arrows_against_the_map_are_found() {
    let node = "crates/loggos-node/src/node/a.rs";
    let good = [
        (node, "use crate::wire::Y;\n#[cfg(test)]\nmod tests {\n use crate::server::Z;\n}\n"),
        ("crates/loggos-paxos/src/interface/batch_value.rs", "use loggos_state::X;\n"),
        ("crates/loggos-loadgen/Cargo.toml", "tokio.workspace = true\n"),
        (
            "crates/loggos-gateway/Cargo.toml",
            "[dependencies]\nloggos-gateway-common.workspace = true\n",
        ),
    ];
    assert_eq!(found("arrows", &good), [""; 0]);
    let bad = [
        (node, "use crate::wire::X;\nuse crate::{node::Z, server::Y};\n"),
        ("crates/loggos-paxos/src/b.rs", "use std::fs;\nuse loggos_state::X;\n"),
        ("crates/loggos-log/Cargo.toml", "[dependencies]\ntokio.workspace = true\n"),
        ("crates/loggos-gateway/Cargo.toml", "[dependencies]\nloggos-kafka.workspace = true\n"),
    ];
    let wanted = [
        "crates/loggos-node/src/node/a.rs:2: imports server",
        "crates/loggos-paxos/src/b.rs:0: holds std::fs",
        "crates/loggos-paxos/src/b.rs:0: holds loggos_state",
        "crates/loggos-log/Cargo.toml:2: depends on tokio",
        "crates/loggos-gateway/Cargo.toml:2: depends on loggos-kafka",
    ];
    assert_eq!(found("arrows", &bad), wanted);
}

#[test]
fn edits_that_do_not_fit_are_found() {
    let edits = "# why\n=== src/a.rs\n@@\n     one();\n-    two();\n+    three();\n";
    let found_in =
        |code: &str| found("mutants", &[("src/a.rs", code), ("tools/mutants/a.edits", edits)]);
    let places =
        |count| format!("tools/mutants/a.edits:3: these lines are in {count} places of src/a.rs");
    let once = "fn f() {\n    one();\n    two();\n}\n";
    assert_eq!(found_in(once), [""; 0]);
    assert_eq!(found_in(&once.repeat(2)), [places(2)]);
    assert_eq!(found_in("fn f() {\n    two();\n}\n"), [places(0)]);
    let stray = [("tools/mutants/a.edits", "+    three();\n")];
    assert_eq!(
        found("mutants", &stray),
        ["tools/mutants/a.edits:1: neither an edit nor a comment"]
    );
}

#[test]
fn too_many_results_are_found() {
    let files: Vec<String> = (0..61).map(|index| format!("results/a/{index}.txt")).collect();
    let files: Vec<(&str, &str)> = files.iter().map(|path| (path.as_str(), "x")).collect();
    assert_eq!(found("results", &files[1..]), [""; 0]);
    assert_eq!(found("results", &files), ["results:0: 61 files, 61 bytes"]);
}

#[test]
fn exceptions_only_shrink() {
    let long = "x".repeat(101);
    let two = format!("{long}\n{long}\n");
    let two = tree(&[("tests/b.rs", &two)]);
    let mut exceptions = Exceptions::parse("# why\nlines tests 1\nlines src/gone 3\n");
    assert_eq!(complaints(&two, &exceptions).len(), 3, "the rule, and both lines");
    exceptions.shrink(&two);
    assert_eq!(exceptions, Exceptions::parse("lines tests 1\n"));
    let one = tree(&[("tests/c.rs", &long)]);
    assert_eq!(complaints(&one, &exceptions), [""; 0]);
}
