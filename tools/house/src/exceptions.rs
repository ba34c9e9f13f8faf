//! `exceptions.txt`: how many findings of a rule are permitted in a folder, `RULE FOLDER NUMBER` on
//! each line. Counts are per folder because files get renamed and split during cleanup.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use crate::source::Tree;
use crate::{Finding, rules};

/// The permitted numbers, by rule and folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Exceptions(BTreeMap<(String, String), usize>);

const HEAD: &str = "\
# What does not meet a rule of tools/check-house yet: rule, folder, number of findings. The numbers
# may only shrink; `tools/check-house --shrink` writes them down.
";

fn file(root: &Path) -> PathBuf {
    root.join("tools/house/exceptions.txt")
}

/// The folder that counts for a path: `src/log`, `crates/loggos-client`, `docs`.
fn folder(path: &str) -> String {
    let depth = if path.starts_with("src/") || path.starts_with("crates/") { 2 } else { 1 };
    path.split('/').take(depth).collect::<Vec<_>>().join("/")
}

/// The findings of each folder.
fn by_folder(findings: &[Finding]) -> BTreeMap<String, Vec<Finding>> {
    let mut all: BTreeMap<String, Vec<Finding>> = BTreeMap::new();
    for finding in findings {
        all.entry(folder(&finding.path)).or_default().push(finding.clone());
    }
    all
}

impl Exceptions {
    pub(crate) fn read(root: &Path) -> Exceptions {
        let text = std::fs::read_to_string(file(root)).expect("the exceptions can be read");
        Exceptions::parse(&text)
    }

    pub(crate) fn parse(text: &str) -> Exceptions {
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let entry = |line: &str| {
            let mut words = line.split_whitespace().map(str::to_owned);
            let (rule, path) = (words.next()?, words.next()?);
            Some(((rule, path), words.next()?.parse().ok()?))
        };
        let entries =
            lines.map(|line| entry(line).unwrap_or_else(|| panic!("no exception: {line}")));
        Exceptions(entries.collect())
    }

    pub(crate) fn write(&self, root: &Path) {
        let mut text = HEAD.to_owned();
        for ((rule, path), count) in &self.0 {
            writeln!(text, "{rule} {path} {count}").expect("a string takes all");
        }
        std::fs::write(file(root), text).expect("the exceptions can be written");
    }

    pub(crate) fn permitted(&self, rule: &str, path: &str) -> usize {
        self.0.get(&(rule.to_owned(), path.to_owned())).copied().unwrap_or(0)
    }

    /// The findings in folders that have more of them than are permitted.
    pub(crate) fn unexpected(
        &self,
        rule: &str,
        findings: &[Finding],
    ) -> Vec<(String, Vec<Finding>)> {
        let too_many =
            |(path, found): &(String, Vec<Finding>)| found.len() > self.permitted(rule, path);
        by_folder(findings).into_iter().filter(too_many).collect()
    }

    /// Takes over every number that is lower now.
    pub(crate) fn shrink(&mut self, tree: &Tree) {
        for rule in rules::ALL {
            let found = by_folder(&(rule.check)(tree));
            for ((of, path), permitted) in &mut self.0 {
                if of == rule.name {
                    *permitted = (*permitted).min(found.get(path).map_or(0, Vec::len));
                }
            }
        }
        self.0.retain(|_, permitted| *permitted > 0);
    }
}
