//! Runs the commands of `docs/tutorial.md` as they are written, and compares their output.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::{loggos, scratch_dir, skip};

/// Plays the first terminal: stops the previous cluster, and waits until the new one is ready.
const DEV: &str = r#"
    if [ -n "$dev" ]; then kill -INT $dev; wait $dev; fi
    : >dev.out
    loggos dev >>dev.out 2>&1 &
    dev=$!
    until grep -q Ctrl-C dev.out; do kill -0 $dev || { cat dev.out; exit 1; }; sleep 0.1; done"#;

/// The default ports are private to these namespaces, whose processes all end with the shell.
pub(super) fn isolated(script: &str) -> Command {
    let binary = loggos();
    let programs = Path::new(binary.get_program()).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("unshare");
    command.env_clear().env("PATH", path);
    command.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    command.args(["--net", "--pid", "--mount-proc", "--kill-child", "bash", "-ec"]);
    command.arg(format!("exec 2>&1; ip link set lo up\n{script}")).stdin(Stdio::null());
    command
}

#[test]
fn every_command_prints_what_the_page_shows() {
    if !isolated("command -v curl").output().is_ok_and(|output| output.status.success()) {
        return skip("the tutorial needs namespaces, ip and curl");
    }
    let blocks = include_str!("../../../docs/tutorial.md").split("```console").skip(1);
    let steps: Vec<(&str, &str)> = blocks
        .flat_map(|block| block.split_once("\n```").unwrap().0.split("\n$ ").skip(1))
        .map(|step| step.split_once('\n').unwrap_or((step, "")))
        .collect();
    assert!(steps.len() > 10, "{steps:?}");
    let script: String = steps
        .iter()
        .flat_map(|(line, _)| [if *line == "loggos dev" { DEV } else { line }, "\necho @@\n"])
        .collect();

    let folder = scratch_dir();
    let output = isolated(&script).current_dir(&folder).output();
    let printed = String::from_utf8(output.unwrap().stdout).unwrap();
    assert_eq!(printed.matches("@@\n").count(), steps.len(), "a command failed:\n{printed}");
    for ((line, shown), printed) in steps.iter().zip(printed.split("@@\n").map(str::trim)) {
        match shown.strip_prefix('…') {
            Some(end) => {
                assert!(!printed.is_empty() && printed.ends_with(end), "{line}: {printed}")
            }
            None => assert_eq!(printed, *shown, "{line}"),
        }
    }
}
