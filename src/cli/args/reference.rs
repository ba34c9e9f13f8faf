//! Generates `docs/commands.md` from the definitions of the flags, and checks that it is current.

use std::collections::BTreeMap;

use clap::{Arg, Command, CommandFactory};

use super::Cli;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/commands.md");
const INTRODUCTION: &str = "# Commands

This page is generated from the program. `loggos COMMAND --help` prints the same text with examples.
[Configuration](configuration.md) has the forms of values, variables, exit codes and limits.
";
const TABLE: &str = "\n| argument | meaning |\n|---|---|\n";
/// A flag that this many commands have in common is described only once.
const COMMON_MIN: usize = 15;

fn subcommands(parent: &Command) -> impl Iterator<Item = &Command> {
    parent
        .get_subcommands()
        .filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// All commands below `parent`, each with the words that invoke it.
fn descendants<'a>(parent: &'a Command, prefix: &str) -> Vec<(String, &'a Command)> {
    let mut all = Vec::new();
    for command in subcommands(parent) {
        let name = format!("{prefix}{}", command.get_name());
        all.push((name.clone(), command));
        all.extend(descendants(command, &format!("{name} ")));
    }
    all
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_id() != "help")
}

fn row(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut text = help.unwrap_or_else(|| panic!("{arg} has no description")).to_string();
    if arg.get_action().takes_values() {
        let choices = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        let choices = Vec::from_iter(choices.map(|value| value.get_name().to_owned()));
        let defaults = Vec::from_iter(
            arg.get_default_values().iter().map(|value| value.display().to_string()),
        );
        let variable = Vec::from_iter(arg.get_env().map(|name| name.display().to_string()));
        for (label, values) in [("values", choices), ("variable", variable), ("default", defaults)]
        {
            if !values.is_empty() {
                text += &format!(" [{label}: {}]", values.join(", "));
            }
        }
    }
    if arg.is_required_set() {
        text += " [required]";
    }
    let short = arg.get_short().map(|letter| format!(", `-{letter}`")).unwrap_or_default();
    let cells =
        [format!("`{arg}`{short}"), text].map(|cell| cell.replace('|', "\\|").replace('\n', " "));
    format!("| {} |\n", cells.join(" | "))
}

fn render() -> String {
    let mut root = Cli::command();
    root.build();
    let (commands, mut uses) = (descendants(&root, ""), BTreeMap::<String, usize>::new());
    for arg in commands.iter().flat_map(|(_, command)| arguments(command)) {
        *uses.entry(row(arg)).or_default() += 1;
    }
    uses.retain(|_, count| *count >= COMMON_MIN);
    let links = subcommands(&root).map(|command| format!("[`{command}`](#{command})"));
    let mut page = format!(
        "{INTRODUCTION}\n{}\n\n## Common flags\n{TABLE}",
        Vec::from_iter(links).join(",\n")
    );
    page.extend(uses.keys().cloned());
    for (name, command) in commands {
        let level = if name.contains(' ') { "###" } else { "##" };
        let about =
            command.get_long_about().or(command.get_about()).unwrap_or_default().to_string();
        page += &format!("\n{level} `{name}`\n\n{}.\n", about.trim_end_matches('.'));
        let (common, own): (Vec<_>, Vec<_>) =
            arguments(command).partition(|arg| uses.contains_key(&row(arg)));
        if common.len() == uses.len() {
            page += "It takes the [common flags](#common-flags).\n";
        } else if !common.is_empty() {
            let names = common.iter().filter_map(|arg| arg.get_long());
            page += &format!(
                "Of the common flags, it takes `--{}`.\n",
                Vec::from_iter(names).join("`, `--")
            );
        }
        if !own.is_empty() {
            page += TABLE;
            page.extend(own.into_iter().map(row));
        }
    }
    page
}

#[test]
fn the_reference_is_current() {
    if std::env::var_os("LOGGOS_REWRITE").is_some() {
        std::fs::write(PAGE, render()).unwrap();
    }
    let is_current = std::fs::read_to_string(PAGE).unwrap() == render();
    assert!(is_current, "docs/commands.md is out of date; run this test with LOGGOS_REWRITE=1");
}
