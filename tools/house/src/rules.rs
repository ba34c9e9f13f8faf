//! The rules, one per file.

mod arrows;
mod circles;
mod comments;
mod lines;
mod links;
mod modules;
mod results;
mod words;

use crate::Rule;

/// Every rule, in the order of its name.
pub(crate) const ALL: &[Rule] = &[
    Rule {
        name: "arrows",
        asks: "Folders and crates import only what rules/arrows.rs permits",
        check: arrows::check,
    },
    Rule {
        name: "circles",
        asks: "No two files of a folder import each other, directly or around a corner",
        check: circles::check,
    },
    Rule {
        name: "comments",
        asks: "A doc comment says something that the name does not: four words or more",
        check: comments::check,
    },
    Rule {
        name: "lines",
        asks: "No line of code is longer than 100 characters",
        check: lines::check,
    },
    Rule {
        name: "links",
        asks: "Links, their anchors, and files of the code that a document names are there",
        check: links::check,
    },
    Rule {
        name: "modules",
        asks: "A module is name.rs beside name/; only a folder directly in a src/ has a mod.rs",
        check: modules::check,
    },
    Rule {
        name: "mutants",
        asks: "The lines of an edit in tools/mutants/ are in one place of its file: adapt the edit",
        check: crate::planting::check,
    },
    Rule {
        name: "results",
        asks: "results/ holds at most 60 files and 2 MB, and raw reports packed",
        check: results::check,
    },
    Rule {
        name: "words",
        asks: "Names and comments use the field's words; rules/words.list has the others",
        check: words::check,
    },
];
