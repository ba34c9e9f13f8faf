//! Lists the commands in `loggos --help` under headings, which clap cannot do by itself.

use clap::Command;

const HEADINGS: [(&str, &[&str]); 6] = [
    (
        "Commands for records and keys",
        &["append", "read", "tail", "log", "trim", "transactions", "kafka", "kv", "lock", "elect"],
    ),
    ("Commands to run a cluster", &["dev", "setup", "format", "serve", "init", "gateway"]),
    (
        "Commands to operate it",
        &["status", "member", "host", "group", "cluster", "transfer-leader", "tier"],
    ),
    ("Commands for access", &["profile", "token", "cert", "audit"]),
    ("Commands to save and repair data", &["backup", "restore", "migrate", "recover", "inspect"]),
    ("Commands for tools", &["bench", "doctor", "sim", "generate"]),
];

pub(super) fn with_headings(root: Command) -> Command {
    let (heading, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let mut template = "{about}\n\n{usage-heading} {usage}\n\n".to_owned();
    for (title, names) in HEADINGS {
        template += &format!("{heading}{title}:{heading:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            template += &format!("  {literal}{name:<17}{literal:#}{about}\n");
        }
        template.push('\n');
    }
    template += &format!("{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn every_command_is_listed_once() {
        let root = crate::cli::args::Cli::command();
        let help = super::with_headings(root.clone()).render_help().to_string();
        for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
            assert_eq!(
                help.matches(&format!("\n  {} ", command.get_name())).count(),
                1,
                "{command}"
            );
        }
    }
}
