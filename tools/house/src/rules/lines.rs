//! How long lines and files may be.

use crate::Finding;
use crate::source::Tree;

const LINE_CHARACTERS_MAX: usize = 100;
const FILE_LINES_MAX: usize = 800;

pub(super) fn lines(tree: &Tree) -> Vec<Finding> {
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

pub(super) fn files(tree: &Tree) -> Vec<Finding> {
    let length = |text: &str| text.lines().count();
    let long = tree.code().into_iter().filter(|file| length(file.text) > FILE_LINES_MAX);
    long.map(|file| Finding::new(file.path, 0, format!("{} lines", length(file.text)))).collect()
}
