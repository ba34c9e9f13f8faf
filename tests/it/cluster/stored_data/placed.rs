//! A cluster at a release's highest feature level, with placement, an added group, transactions, a
//! compacted log, a rule and a tier.

use loggos_client::{LogId, ReadLevel};

use super::{RELEASES_WITH_PLACEMENT, ask, json, lines, unpack};
use crate::harness::{Cluster, loggos, secure};

fn check_contents(cluster: &Cluster) {
    for log in ["spread-1", "spread-2"] {
        assert_eq!(ask(cluster, &format!("read {log}")), lines(1..=60));
    }
    assert_eq!(ask(cluster, "read prices --count 1"), "3\n");
    assert!(json(cluster, "log show prices")["compaction"].is_object());
    assert_eq!(ask(cluster, "kv get colour"), "blue\n");
    assert!(ask(cluster, "kafka topics list").contains("payments"));
    for partition in 0..2 {
        // The open transaction may have timed out since the archive was made.
        _ = cluster.command(&format!("transactions --abort open-{partition}"));
        let (client, name) = (cluster.client(), format!("kafka/payments/{partition}"));
        let log = client.find_log(&name, ReadLevel::ReadIndex).unwrap().unwrap();
        assert!(log.tail > 6, "the records of aborted transactions keep their positions");
        client.of_log(LogId(log.log)).append(&["7"]).unwrap();
        assert_eq!(ask(cluster, &format!("read {name} --follow --count 7")), lines(1..=7));
    }
}

#[test]
fn directories_open_whole_and_are_finalized() {
    secure::choose(None);
    for release in RELEASES_WITH_PLACEMENT {
        let (dir, mut cluster) = (unpack(release), Cluster::blank(3));
        let moved = cluster.nodes.iter().map(|node| format!("{}={}", node.id, node.address));
        let addresses = Vec::from_iter(moved).join(",");
        for index in 0..3 {
            cluster.nodes[index].data = dir.path().join(format!("placed-{}", index + 1));
            // The path of the stored tier is relative to the working directory.
            let mut program = loggos();
            program.current_dir(&dir);
            cluster.spawn(index, program, &["--addresses", &addresses, "--not-a-copy"]);
        }
        check_contents(&cluster);
        assert!(ask(&cluster, "token list").contains("read:prices*"));
        assert_eq!(json(&cluster, "tier verify")["records"], 100);
        let logs = cluster.client().list_logs(ReadLevel::ReadIndex).unwrap();
        assert!(logs.iter().any(|log| LogId(log.log).group().0 == 2), "a group was added");

        ask(&cluster, "cluster upgrade --finalize");
        assert_eq!(ask(&cluster, "read kafka/payments/0"), lines(1..=7));
    }
}

#[test]
fn backup_restores_whole() {
    secure::choose(None);
    for release in RELEASES_WITH_PLACEMENT {
        let (dir, cluster) = (unpack(release), Cluster::start(1));
        cluster
            .command(&format!(
                "restore --from {}/placed-backup --apply-retention --allow-skew",
                dir.path().display()
            ))
            .unwrap();
        check_contents(&cluster);
    }
}

#[test]
fn tier_restores_its_records() {
    secure::choose(None);
    for release in RELEASES_WITH_PLACEMENT {
        let (dir, cluster) = (unpack(release), Cluster::start(1));
        // Its compacted log was never tiered.
        let flags = "--allow-gaps --allow-skew --allow-torn-transactions --apply-retention";
        let restore = format!("restore --from-tier {}/placed-tier {flags}", dir.path().display());
        cluster.command(&restore).unwrap();
        for log in ["spread-1", "spread-2"] {
            assert_eq!(ask(&cluster, &format!("read {log}")), lines(1..=50));
        }
    }
}
