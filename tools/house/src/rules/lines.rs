//! The line length limit. rustfmt leaves comments, strings and macros as they are.

use crate::Finding;
use crate::source::Tree;

const LINE_CHARACTERS_MAX: usize = 100;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut found = Vec::new();
    for file in tree.code() {
        for (line, number) in file.text.lines().zip(1..) {
            let length = line.chars().count();
            if length > LINE_CHARACTERS_MAX {
                found.push(Finding::new(file.path, number, format!("{length} characters")));
            }
        }
    }
    found
}
