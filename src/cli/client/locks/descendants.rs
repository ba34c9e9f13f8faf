//! Ends every process that this one has started, directly or not.
//!
//! This process adopts orphans, so ending its children again and again reaches all descendants,
//! whatever their session or process group. Guarantee: only children that have not been reaped are
//! signalled, so a reused process id is never hit.

use std::collections::HashSet;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid,
};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Descendants {
    /// Children that a shell started before it executed this program.
    inherited: Vec<Pid>,
}

impl Descendants {
    /// Makes this process a subreaper for all processes that it starts from now on.
    pub(super) fn adopt() -> io::Result<Descendants> {
        set_child_subreaper(Some(getpid()))?;
        Ok(Descendants { inherited: children()? })
    }

    /// Sends SIGTERM once to each process, or SIGKILL when `must_kill`, until none is left.
    pub(super) fn end(&self, mut must_kill: impl FnMut() -> bool) -> io::Result<()> {
        let mut asked = HashSet::new();
        loop {
            let (kills, mut is_done) = (must_kill(), true);
            for child in children()?.into_iter().filter(|child| !self.inherited.contains(child)) {
                let Ok(status) = waitpid(Some(child), WaitOptions::NOHANG) else { continue };
                // Even a child that has just ended may have left orphans.
                is_done = false;
                if status.is_none() && (kills || asked.insert(child)) {
                    // A process of another user cannot be signalled, only waited for.
                    _ = kill_process(child, if kills { Signal::KILL } else { Signal::TERM });
                }
            }
            if is_done {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Not every kernel has `/proc/PID/task/TID/children`, so this looks at each process's parent.
fn children() -> io::Result<Vec<Pid>> {
    let own = std::process::id().to_string();
    let as_child = |entry: fs::DirEntry| {
        let process = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The fields are: id, (name), state, parent. The name may contain anything.
        let after_name = stat.rsplit(|byte| *byte == b')').next()?;
        (after_name.split(|byte| *byte == b' ').nth(2)? == own.as_bytes()).then_some(process)
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(as_child).collect())
}
