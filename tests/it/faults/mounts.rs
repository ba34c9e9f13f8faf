//! Directories of tiers and backups that are not where, or not what, they should be.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use loggos_client::Position;
use loggos_io::tier::ObjectId;
use loggos_sys::uring::host::filesystem_of;

use crate::harness::loop_disk::LoopDisk;
use crate::harness::{Cluster, loggos, run, scratch_dir, secure, skip, wait_for};

#[test]
fn a_tier_and_a_backup_in_memory_are_refused() {
    let memory = tempfile::tempdir_in("/dev/shm").ok();
    let Some(memory) = memory.filter(|dir| filesystem_of(dir.path()).unwrap().in_memory) else {
        return skip("this host has no tmpfs at /dev/shm");
    };
    let (cluster, path) = (Cluster::start(1), memory.path().to_str().unwrap());
    let refusal = cluster.set_quick_tier(path).unwrap_err();
    assert!(refusal.contains("is in memory"), "{refusal}");
    assert_eq!(fs::read_dir(path).unwrap().count(), 0);

    let backup = run(&["backup", "--to", path, "--target", &cluster.targets()]);
    let names_cause = String::from_utf8_lossy(&backup.stderr).contains("is in memory");
    assert!(backup.status.code() == Some(2) && names_cause, "{backup:?}");
    cluster.command(&format!("backup --to {path} --allow-volatile")).unwrap();
    cluster.command("backup --to memory:///set").unwrap_err();
}

#[test]
fn a_node_refuses_data_in_the_layer_of_a_container() {
    let dir = scratch_dir();
    // The mount ends with its namespace.
    let in_layer = |command: &str| {
        let mount = "mkdir -p lower upper work layer && mount -t overlay overlay layer \
                     -o lowerdir=lower,upperdir=upper,workdir=work";
        let mut shell = std::process::Command::new("unshare");
        shell.args(["--mount", "sh", "-c", &format!("{mount} && {command}")]).current_dir(&dir);
        shell.arg(env!("CARGO_BIN_EXE_loggos")).env_remove("LOGGOS_ALLOW_VOLATILE").output()
    };
    if !in_layer("true").is_ok_and(|output| output.status.success()) {
        return skip("this process cannot mount overlayfs");
    }
    for (flag, cause) in [("", "is on overlayfs"), ("--allow-volatile", "is not a directory")] {
        let output = in_layer(&format!("exec \"$0\" serve --data layer/new {flag}")).unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }
}

#[test]
fn tiered_records_are_served_by_the_only_member_that_has_the_share() {
    let mut cluster = Cluster::formatted(3);
    let scratch = cluster.dir.path().to_owned();
    let host = |index: usize| scratch.join(format!("host-{index}"));
    fs::create_dir(scratch.join("share")).unwrap();
    for index in 0..3 {
        fs::create_dir(host(index)).unwrap();
        symlink(scratch.join("share"), host(index).join("mount")).unwrap();
        let mut program = loggos();
        program.current_dir(host(index));
        cluster.spawn(index, program, &[]);
    }
    cluster.set_quick_tier("/proc/self/cwd/mount").unwrap();
    cluster.client().append(&["one", "two"]).unwrap();
    cluster.wait_until_all_tiered("default");
    // Without uploads, the leader has no reason to step down.
    cluster.command("cluster set --local-retention-age none").unwrap();

    let leader = cluster.wait_for_leader();
    for index in [leader, (leader + 1) % 3] {
        fs::remove_file(host(index).join("mount")).unwrap();
    }
    let report = cluster.command("tier verify --log default").unwrap();
    assert!(report.contains("intact records: 2,"), "{report}");
    assert_eq!(cluster.command("read").unwrap(), "one\ntwo\n");
    let first = cluster.client().block_on(async |client| client.follow(Position(0)).next().await);
    assert_eq!(first.unwrap().bytes, "one");
    let report = cluster.command(&format!("backup --to {}/set", scratch.display())).unwrap();
    assert!(report.contains(" 2 new records"), "{report}");
}

#[test]
fn a_purge_frees_only_the_garbage_of_a_share_that_takes_no_write() {
    let share = match LoopDisk::new(16 << 20) {
        Ok(share) => share,
        Err(why) => return skip(&why),
    };
    // With tokens, the audit log would be tiered too, and its records would keep objects alive.
    secure::choose(None);
    let (cluster, tier) = (Cluster::start(1), share.mount().join("tier"));
    fs::create_dir(&tier).unwrap();
    cluster.set_quick_tier(tier.display()).unwrap();
    let objects = || {
        let any = ObjectId::new(1, 0, 1);
        let any = tier.join(loggos_tier::object_name(Default::default(), any));
        let files = fs::read_dir(any.parent().unwrap()).unwrap().map(|of| of.unwrap().path());
        Vec::from_iter(files.filter(|path| path.extension() == any.extension()))
    };
    for record in ["trimmed", "kept"] {
        cluster.client().append(&[record]).unwrap();
        cluster.wait_until_all_tiered("default");
    }
    cluster.command("trim --before 1").unwrap();
    assert!(cluster.command("tier purge").unwrap_err().contains("--yes"));
    cluster.command("tier purge --yes").unwrap();
    assert_eq!(objects().len(), 2, "a store with room keeps its grace period");

    let mut neighbour = fs::File::create(share.mount().join("neighbour")).unwrap();
    let (running, stop) = mpsc::channel::<()>();
    let filler = std::thread::spawn(move || {
        while stop.recv_timeout(Duration::from_micros(100)) == Err(RecvTimeoutError::Timeout) {
            while neighbour.write_all(&[0; 1024]).is_ok() {}
        }
    });
    wait_for("the garbage is deleted", || {
        cluster.command("tier purge --yes").unwrap();
        (objects().len() == 1).then_some(())
    });
    drop(running);
    filler.join().unwrap();
    assert_eq!(cluster.command("read").unwrap(), "kept\n");
}
