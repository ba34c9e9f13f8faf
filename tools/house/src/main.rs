//! Checks the rules of this repository that the compiler cannot enforce.
//!
//! Run by `tools/check-house`, and by `cargo test` (`tests::house_is_in_order`). Each rule is a
//! file of [`rules`]. Existing violations are counted in `exceptions.txt`, per rule and folder. The
//! counts may only decrease: additional findings fail the check, and `--shrink` records lower
//! counts.

#![forbid(unsafe_code)]

mod exceptions;
mod planting;
mod rules;
mod source;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use exceptions::Exceptions;
use source::Tree;

/// Something that breaks a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Finding {
    /// The file, or the folder, from the repository's root on.
    path: String,
    /// From 1; 0 where the whole file is meant.
    line: usize,
    what: String,
}

impl Finding {
    fn new(path: &str, line: usize, what: impl Into<String>) -> Finding {
        Finding { path: path.to_owned(), line, what: what.into() }
    }
}

/// A rule: its name, what it asks for, and what breaks it.
struct Rule {
    name: &'static str,
    asks: &'static str,
    check: fn(&Tree) -> Vec<Finding>,
}

fn repository() -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    folder.canonicalize().expect("the repository is where this was built")
}

/// Every line that is to be printed for `tree`; none when all is well.
fn complaints(tree: &Tree, exceptions: &Exceptions) -> Vec<String> {
    let mut lines = Vec::new();
    for rule in rules::ALL {
        for (folder, found) in exceptions.unexpected(rule.name, &(rule.check)(tree)) {
            let permitted = exceptions.permitted(rule.name, &folder);
            let rest =
                if permitted > 0 { format!(", {permitted} permitted") } else { String::new() };
            lines.push(format!(
                "{}: {folder}: {} found{rest}. {}",
                rule.name,
                found.len(),
                rule.asks
            ));
            let shown = found.iter().map(|Finding { path, line, what }| match line {
                0 => format!("    {what}"),
                _ => format!("    {path}:{line}: {what}"),
            });
            lines.extend(shown);
        }
    }
    lines
}

#[expect(clippy::print_stdout, clippy::print_stderr, reason = "a tool for people and CI")]
fn main() -> ExitCode {
    let root = repository();
    let tree = Tree::read(&root);
    let mut exceptions = Exceptions::read(&root);
    match std::env::args().nth(1).as_deref() {
        None => {}
        Some("--shrink") => {
            exceptions.shrink(&tree);
            exceptions.write(&root);
        }
        Some("plant") => {
            let Some(folder) = std::env::args().nth(2) else {
                eprintln!("plant: name the folder for the copy");
                return ExitCode::from(2);
            };
            if let Err(error) = planting::plant(&tree, &root, Path::new(&folder)) {
                eprintln!("{folder}: {error}");
                return ExitCode::FAILURE;
            }
        }
        Some(_) => {
            println!("usage: tools/check-house [--shrink | plant FOLDER]\n");
            rules::ALL.iter().for_each(|rule| println!("{:10} {}", rule.name, rule.asks));
            println!("\n--shrink writes down where there are fewer exceptions than permitted");
            println!("plant writes a copy with the mistakes of tools/mutants/ to a folder");
            return ExitCode::from(2);
        }
    }
    let lines = complaints(&tree, &exceptions);
    lines.iter().for_each(|line| eprintln!("{line}"));
    if lines.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
