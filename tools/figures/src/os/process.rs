//! Starts and stops child processes, and ensures that they die with this tool.

use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Between two looks at what another process does.
pub const POLL_PAUSE: Duration = Duration::from_millis(20);

/// `command` in a process group of its own, killed by the kernel when this tool dies without a
/// chance to end it (where util-linux's `setpriv` is). Start it on the main thread: that signal is
/// sent when the thread that started the process ends.
pub fn guarded(command: &Command) -> Command {
    use std::os::unix::process::CommandExt;

    let mut guarded = match find(&["setpriv"]) {
        Some(setpriv) => {
            let mut guarded = Command::new(setpriv);
            guarded.args(["--pdeathsig", "KILL", "--"]).arg(command.get_program());
            guarded
        }
        None => Command::new(command.get_program()),
    };
    guarded.args(command.get_args());
    // Ctrl-C is for this tool alone, which ends the others in good order.
    guarded.process_group(0);
    guarded
}

/// Ends `child`, by its id, and waits for it: asks first, and kills it after `at_most`.
pub fn end(child: &mut Child, name: &str, at_most: Duration) {
    if matches!(child.try_wait(), Ok(Some(_))) {
        return;
    }
    if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
        // It fails only when the process has ended: then the wait below sees it.
        let _ = kill_process(pid, Signal::TERM);
    }
    let give_up = Instant::now() + at_most;
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < give_up {
        std::thread::sleep(POLL_PAUSE);
    }
    // No error when it has ended and was waited for.
    if let Err(error) = child.kill().and_then(|()| child.wait()) {
        eprintln!("{name}, process {}, could not be stopped: {error}", child.id());
    }
}

/// The first of `names` that is a file on the path or, with slashes, anywhere.
pub fn find(names: &[&str]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Servers are where users do not always look.
    let more = ["/usr/sbin", "/sbin"].map(PathBuf::from);
    let folders: Vec<_> = std::env::split_paths(&path).chain(more).collect();
    names.iter().find_map(|name| {
        if name.contains('/') {
            Some(PathBuf::from(name)).filter(|path| path.is_file())
        } else {
            folders.iter().map(|folder| folder.join(name)).find(|path| path.is_file())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_ended_and_waited_for_even_when_it_will_not_listen() {
        let mut stubborn = Command::new("sh");
        stubborn.args(["-c", "trap '' TERM; while :; do sleep 1; done"]);
        for command in [Command::new("sleep").arg("60"), &mut stubborn] {
            let mut child = guarded(command).spawn().unwrap();
            let process = PathBuf::from(format!("/proc/{}", child.id()));
            end(&mut child, "it", Duration::from_millis(100));
            assert!(!process.exists());
            end(&mut child, "it", Duration::ZERO);
        }
    }

    #[test]
    fn programs_are_found() {
        assert!(find(&["no-such-program", "sh"]).is_some());
        assert!(find(&["no-such-program", "/no/such/file"]).is_none());
    }
}
