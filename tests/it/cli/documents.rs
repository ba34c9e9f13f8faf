//! Every flag is described in `docs/configuration.md`. Links and the names of files are checked by
//! `tools/check-house`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

/// What `loggos COMMAND --help` prints.
fn help(command: &[&str]) -> String {
    let mut program = Command::new(env!("CARGO_BIN_EXE_loggos"));
    let output = program.args(command).arg("--help").output().expect("the program starts");
    assert!(output.status.success(), "loggos {command:?} --help");
    String::from_utf8(output.stdout).expect("help is text")
}

/// The names under the headings that begin with `Commands`.
fn commands(help: &str) -> Vec<&str> {
    let entries =
        help.split("\n\n").filter(|part| part.starts_with("Commands")).flat_map(str::lines);
    let names = entries.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    names.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help").collect()
}

/// The flags of a command: each begins a line of its help.
fn flags(help: &str) -> Vec<&str> {
    let lines = help.lines().map(str::trim_start);
    let lines =
        lines.map(|line| line.get(2..).and_then(|rest| rest.strip_prefix(", ")).unwrap_or(line));
    let names =
        lines.filter(|line| line.starts_with("--")).filter_map(|line| line.split(' ').next());
    names.filter(|name| name.chars().all(|c| c.is_ascii_lowercase() || c == '-')).collect()
}

#[test]
fn every_flag_is_described() {
    let page =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/configuration.md"))
            .expect("it is there");
    let mut seen = 0;
    let mut missing = BTreeSet::new();
    let top = help(&[]);
    for command in commands(&top) {
        let outer = help(&[command]);
        let inner = commands(&outer).into_iter().map(|name| help(&[command, name]));
        for text in inner.chain([outer.clone()]) {
            for flag in flags(&text).into_iter().filter(|flag| *flag != "--help") {
                seen += 1;
                let names = [format!("`{flag}`"), format!("`{flag} ")];
                if !names.iter().any(|name| page.contains(name)) {
                    missing.insert(format!("{command} {flag}"));
                }
            }
        }
    }
    assert!(seen > 60, "the flags were found: {seen}");
    assert!(missing.is_empty(), "not in docs/configuration.md: {missing:?}");
}
