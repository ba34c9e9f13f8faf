//! Starts `loggos` as a child process.

use std::path::Path;
use std::process::Command;

/// Builds a command that inherits no `LOGGOS_*` environment variables except `LOGGOS_LOG`, because
/// they may configure another cluster on this host.
pub fn command_without_settings(executable: &Path) -> Command {
    let is_setting = |name: &str| name.starts_with("LOGGOS_") && name != "LOGGOS_LOG";
    let variables = std::env::vars_os().filter(|(name, _)| !name.to_str().is_some_and(is_setting));
    let mut command = Command::new(executable);
    command.env_clear().envs(variables);
    command
}
