//! A node that is asked to stop while its disk hangs: it still exits, reports why, and has lost
//! nothing that it had acknowledged.
//!
//! Needs root, a loop device and `fsfreeze`: writes to a frozen file system hang in the kernel,
//! where no signal reaches them, until it is thawed.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};

use crate::harness;
use crate::harness::loop_disk::{LoopDisk, command};
use crate::harness::segments::segments;
use crate::harness::{free_address, loggos, run, signal, wait_for};

/// Of the file system, in bytes: enough for a few small segments.
const DISK_BYTES: u64 = 256 << 20;
/// The exit code `hung`, see `loggos --help`.
const HUNG: i32 = 7;

/// A file system of its own, which can be frozen.
struct Disk(LoopDisk);

impl Disk {
    /// # Errors
    /// Why this host permits none.
    fn new() -> Result<Disk, String> {
        let disk = Disk(LoopDisk::new(DISK_BYTES)?);
        // Not every kernel and container can.
        command("fsfreeze", &[Path::new("-f"), &disk.0.mount()])?;
        disk.thaw()?;
        Ok(disk)
    }

    fn freeze(&self) {
        command("fsfreeze", &[Path::new("-f"), &self.0.mount()])
            .expect("it could be frozen before");
    }

    fn thaw(&self) -> Result<(), String> {
        command("fsfreeze", &[Path::new("-u"), &self.0.mount()])
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Of no use unless it is frozen. Then it is unmounted.
        drop(self.thaw());
    }
}

/// The one node of a cluster.
struct Node<'a> {
    disk: &'a Disk,
    child: Child,
    address: String,
    stderr: PathBuf,
}

impl Node<'_> {
    fn start<'a>(disk: &'a Disk, address: &str) -> Node<'a> {
        let stderr = disk.0.beside().join("stderr");
        let file = File::create(&stderr).expect("a file can be made");
        let mut serve = loggos();
        serve.arg("serve").arg("--data").arg(disk.0.mount().join("node"));
        serve.arg("--preallocate-bytes=0");
        serve.args(std::env::var(harness::IO_VARIABLE).map(|io| format!("--io={io}")));
        let child = serve.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file).spawn();
        let child = child.expect("the binary can be started");
        let node = Node { disk, child, address: address.to_owned(), stderr };
        wait_for("the node serves", || node.said().contains("serving").then_some(()));
        // Safe to repeat: a node that is started again is founded already.
        let founded = run(&["init", "--target", address]);
        assert!(founded.status.success(), "{}", String::from_utf8_lossy(&founded.stderr));
        wait_for("the node leads", || node.said().contains("role=Leader").then_some(()));
        node
    }

    fn said(&self) -> String {
        std::fs::read_to_string(&self.stderr).expect("it can be read")
    }

    fn append(&self, records: &Path) -> Child {
        let mut append = loggos();
        append.args(["append", "--target", &self.address, "--file"]).arg(records);
        let append = append.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        append.spawn().expect("the binary can be started")
    }

    /// Whether a thread that writes for it hangs: one of the kernel's, or without io_uring its own.
    fn hangs(&self) -> bool {
        let tasks = format!("/proc/{}/task", self.child.id());
        let tasks = std::fs::read_dir(tasks).expect("it is our child");
        tasks.flatten().any(|task| {
            let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            let writes = ["(iou-wrk", "(loggos-disk"].iter().any(|name| stat.contains(name));
            writes && stat.contains(") D ")
        })
    }

    fn terminate(&self) {
        signal(&self.child, rustix::process::Signal::TERM);
    }

    fn wait(&mut self) -> ExitStatus {
        wait_for("the node ends", || self.child.try_wait().expect("it is our child"))
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        // Killed or not, it is there until its writes are; the rest is of no use when it has ended.
        drop(self.disk.thaw());
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[test]
fn a_stop_does_not_wait_for_a_disk_that_hangs() {
    let disk = match Disk::new() {
        Ok(disk) => disk,
        Err(why) => {
            harness::skip(&format!("this host permits no file system that can be frozen ({why})"));
            return;
        }
    };
    let address = free_address();
    let (data, members) = (disk.0.mount().join("node"), format!("1={address}"));
    let data = data.to_str().expect("the path is UTF-8");
    let format = ["format", "--data", data, "--cluster", "stops", "--node", "1", "--members"];
    let flags = [&members, "--segment-bytes", "4194304"];
    let formatted = run(&[&format[..], &flags[..]].concat());
    assert!(formatted.status.success(), "{formatted:?}");
    let record = disk.0.beside().join("record");
    std::fs::write(&record, "what was acknowledged").expect("a file can be written");

    let mut node = Node::start(&disk, &address);
    wait_for("the cluster is founded", || {
        run(&["init", "--target", &node.address]).status.success().then_some(())
    });
    assert!(node.append(&record).wait().expect("it is our child").success());
    // Otherwise the first thing to hang could be the preparation of a segment.
    wait_for("the spare segments exist", || (segments(Path::new(data)) >= 3).then_some(()));
    disk.freeze();
    // Frozen in the middle of an append, which nobody acknowledges.
    let mut append = node.append(&record);
    wait_for("a write hangs", || node.hangs().then_some(()));
    node.terminate();
    wait_for("the node says why it ends", || node.said().contains("loggos: ").then_some(()));
    append.kill().and_then(|()| append.wait()).expect("it is our child");
    let said = node.said();
    let last = said.lines().last().expect("it said something");
    assert!(last.starts_with("loggos: the node exited") && last.contains("x write"), "{said}");
    // The process is gone as soon as the kernel lets go of it.
    disk.thaw().expect("it is frozen");
    assert_eq!(node.wait().code(), Some(HUNG), "{said}");
    drop(node);

    let node = Node::start(&disk, &address);
    let read = run(&["read", "--target", &node.address, "--from", "0"]);
    let records = String::from_utf8_lossy(&read.stdout).into_owned();
    assert!(records.starts_with("what was acknowledged"), "{read:?}");
}
