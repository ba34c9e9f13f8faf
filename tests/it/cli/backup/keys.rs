//! Key spaces, leases and locks across a backup and a restore.

use std::process::Stdio;
use std::time::Duration;

use loggos_client::FenceToken;
use loggos_client::kv::{
    KeyRange, KeySpace, KeyValue, KvError, LeaseId, Put, Range, Rejection, Revision, Settings, Txn,
};
use loggos_client::recipes::Lock;

use super::{backup, command, contents, create, first_point, folder, messages, restore, started};
use crate::harness::{Cluster, loggos, secure, wait_for};

const HOUR: Duration = Duration::from_hours(1);

fn in_space<T>(
    cluster: &Cluster,
    name: &str,
    work: impl AsyncFnOnce(KeySpace) -> Result<T, KvError>,
) -> T {
    let done = cluster.client().block_on(async |to| work(KeySpace::open(to, name).await?).await);
    done.expect("it leads")
}

/// The revision, the settings and the keys.
fn state(cluster: &Cluster, name: &str) -> (Revision, Settings, Vec<KeyValue>) {
    in_space(cluster, name, async |space| {
        let all = space.range(Range::new(KeyRange::prefix(""))).await?;
        Ok((all.header.revision, space.status().await?.value.settings, all.value.kvs))
    })
}

/// Takes a lock, releases it, and returns its fencing token.
fn use_lock(cluster: &Cluster) -> FenceToken {
    in_space(cluster, "default", async |space| {
        let lease = space.grant(LeaseId::NONE, HOUR).await?.value.id;
        let token = Lock::acquire(&space, "writer", lease).await?.keep().1;
        space.revoke(lease).await?;
        Ok(FenceToken(token.0))
    })
}

fn put_many(count: usize) -> Txn {
    let put = |number| Put::new(format!("many/{number}"), "x").into();
    Txn { success: (0..count).map(put).collect(), ..Txn::default() }
}

#[test]
fn key_spaces_come_back_with_their_revisions_and_settings() {
    let (source, target) = (started(1, "3"), started(1, "2"));
    let (set, names) = (folder(&source), ["default", "a", "b", "c/d"]);
    for (index, name) in names.into_iter().enumerate() {
        in_space(&source, name, async |space| {
            for number in 0..10 + index {
                space.put(format!("key-{}", number % 3), format!("{name} {number}")).await?;
            }
            space.txn(put_many(300)).await?;
            space.put("\0", "the lowest key").await?;
            space.put(vec![0xff, 0], vec![7; 1_000_000]).await?;
            space.delete(KeyRange::key("key-1")).await?;
            space.configure(Settings { quota_bytes: 2_000_000, history_revisions: 5 }).await
        });
    }
    create(&source.client(), "orders").append(&["x"]).expect("it leads");
    assert_eq!(backup(&source, &set)["key_spaces"], 4);
    assert_eq!(first_point(&set)["format"], 2, "versions that know no keys must refuse it");
    let files = || std::fs::read_dir(&set).expect("it is there").count();
    let before = files();
    in_space(&source, "a", async |space| space.put("key-0", "new").await);
    backup(&source, &set);
    assert_eq!(files(), before + 2, "a point, and the one key space that has changed");

    assert_eq!(restore(&target, &set, &["--bump-revision", "0"]), Some(0));
    assert!(contents(&target) == contents(&source));
    for name in names {
        assert!(state(&target, name) == state(&source, name), "{name}");
    }
    let earlier = Range { revision: Revision(15), ..Range::new(KeyRange::key("key-0")) };
    let read = in_space(&target, "c/d", async |space| Ok(space.range(earlier).await));
    assert!(matches!(read, Err(KvError::Rejected(Rejection::Compacted(_)))), "{read:?}");

    let object = first_point(&set)["key_spaces"][1]["objects"][0]["name"].clone();
    std::fs::remove_file(format!("{set}/{}", object.as_str().unwrap())).expect("it is ours");
    let unused = Cluster::start(1);
    assert_eq!(restore(&unused, &set, &[]), Some(1));
    assert_eq!(contents(&unused).len(), 1, "nothing is written");
}

#[test]
fn watch_does_not_resume_in_a_key_space_that_the_backup_lacks() {
    let (source, mut target) = (Cluster::start(1), Cluster::formatted_with(1, &["--groups", "2"]));
    target.start_node(0);
    let set = folder(&source);
    backup(&source, &set);
    assert_eq!(restore(&target, &set, &[]), Some(0));
    assert!(!target.command("kv spaces").unwrap().contains("floor"));
    for name in ["a", "b", "c", "d", "e"] {
        in_space(&target, name, async |space| {
            let fresh = space.status().await?.header.revision.next();
            assert!(fresh > Revision(2), "{name}");
            for _ in ["before it exists", "afterwards"] {
                let resumed = space.watch(KeyRange::key("k"), Revision(2)).next().await;
                assert!(matches!(resumed, Err(KvError::Rejected(Rejection::Compacted(_)))));
                space.put("k", "v").await?;
            }
            assert_eq!(space.get("k").await?.expect("it was put").create_revision, fresh);
            Ok(())
        });
    }
}

#[test]
fn locks_stay_held_and_fencing_tokens_keep_rising() {
    let (source, target) = (Cluster::start(1), Cluster::start_at_level_0(1));
    let (set, orders) = (folder(&source), create(&source.client(), "orders"));
    let fence = (0..5).map(|_| use_lock(&source)).max().expect("five tokens");
    orders.fence(fence).expect("it leads");
    let (lease, (key, created)) = in_space(&source, "default", async |space| {
        let lease = space.grant(LeaseId::NONE, HOUR).await?.value.id;
        Ok((lease, Lock::acquire(&space, "leader", lease).await?.keep()))
    });
    backup(&source, &set);
    assert_eq!(restore(&target, &set, &[]), Some(0));

    let token = use_lock(&target);
    assert!(token > fence, "{token:?}");
    create(&target.client(), "orders").fence(token).expect("the new holder may write");
    in_space(&target, "default", async |space| {
        let held = space.get(key.clone()).await?.expect("the lock is held");
        assert_eq!((held.create_revision, held.lease), (created, lease));
        assert_eq!(space.lease(lease, false).await?.value.ttl_s, HOUR.as_secs());
        space.revoke(lease).await?;
        assert_eq!(space.get(key).await?, None);
        Ok(())
    });
}

#[test]
fn restore_to_a_time_has_earlier_keys_and_revisions_above_the_later_fences() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let (set, orders) = (folder(&source), create(&source.client(), "orders"));
    in_space(&source, "default", async |space| space.put("colour", "blue").await);
    let until = backup(&source, &set)["ended_ms"].to_string();
    in_space(&source, "default", async |space| space.put("colour", "green").await);
    let fence = (0..3).map(|_| use_lock(&source)).max().expect("three tokens");
    orders.fence(fence).expect("it leads");
    backup(&source, &set);
    let said = messages(&command(&target, &["restore", "--from", &set, "--until", &until]), 3);
    assert!(said.contains("key spaces have changed between two points"), "{said}");
    assert_eq!(restore(&target, &set, &["--until", &until, "--allow-gaps"]), Some(0));
    assert_eq!(state(&target, "default").2[0].value, "blue");
    assert!(use_lock(&target) > fence);
}

#[test]
fn restore_of_keys_is_resumed_after_it_and_the_leader_were_killed() {
    let (source, mut target) = (Cluster::start(1), Cluster::start(3));
    let (set, leader) = (folder(&source), target.wait_for_leader());
    // Each of these takes a request of its own.
    for key in 0..20 {
        in_space(&source, "default", async |space| space.put(vec![key], vec![key; 600_000]).await);
    }
    in_space(&source, "default", async |space| space.txn(put_many(1024)).await);
    backup(&source, &set);
    let flags = ["--bump-revision", "5000", "--resume"];
    let args = ["restore", "--from", &set, "--target", &target.targets()];
    let first = loggos().args(args).args(flags).stdout(Stdio::null()).spawn();
    let mut first = first.expect("it starts");
    let options = secure::options().for_restore();
    let watcher = loggos_client::blocking::Client::connect(target.targets().split(','), options);
    let watcher = watcher.expect("it runs");
    wait_for("it has begun", || {
        let status =
            watcher.block_on(async |to| KeySpace::open(to, "default").await?.status().await);
        (status.expect("it leads").value.bytes > 0).then_some(())
    });
    first.kill().expect("it is our child");
    first.wait().expect("it is our child");
    target.kill_node(leader);
    assert_eq!(restore(&target, &set, &flags), Some(0));
    let (revision, _, keys) = state(&target, "default");
    assert_eq!(revision, Revision(5022));
    assert!(keys == state(&source, "default").2);
}

#[test]
fn restore_is_not_resumed_over_other_keys() {
    let source = Cluster::start(1);
    in_space(&source, "default", async |space| {
        for value in ["1", "2", "3"] {
            space.put("a", value).await?;
        }
        Ok(())
    });
    backup(&source, &folder(&source));
    // Below the revision of the backup, and above it.
    for puts in [1, 5] {
        let target = Cluster::start(1);
        (0..puts).for_each(|_| _ = in_space(&target, "default", async |to| to.put("b", "").await));
        let before = state(&target, "default");
        let resumed = command(&target, &["restore", "--from", &folder(&source), "--resume"]);
        assert!(messages(&resumed, 4).contains("differs from the backup"));
        assert_eq!(state(&target, "default"), before);
    }
}

#[test]
fn a_watch_cannot_resume_among_the_revisions_of_a_restored_cluster() {
    let source = Cluster::start(1);
    let put = |cluster: &Cluster, bytes| {
        in_space(cluster, "default", async |space| space.put("k", vec![1; bytes]).await)
    };
    backup(&source, &folder(&source));
    put(&source, 1_500_000);
    backup(&source, &folder(&source));
    let mut seen = put(&source, 1);
    // The first point has no key space, and the last restore replaces an earlier one.
    for (point, keys) in [("2", 1), ("1", 0)] {
        let target = Cluster::start(1);
        assert_eq!(restore(&target, &folder(&source), &["--point", point]), Some(0));
        assert_eq!(state(&target, "default").2.len(), keys);
        let resume_at = seen.next();
        (0..5).for_each(|_| seen = put(&target, 1));
        let page = in_space(&target, "default", async |space| {
            Ok(space.watch(KeyRange::key("k"), resume_at).resumed().progress().await)
        });
        assert!(matches!(page, Err(KvError::Rejected(Rejection::Compacted(_)))), "{page:?}");
    }
}
