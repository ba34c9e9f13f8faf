//! A member that was away until the others had dropped what it has missed: it gets a snapshot, with
//! real processes, and is a full member again.

use loggos_client::Position;

use crate::harness::segments::{append, check_records, segments};
use crate::harness::{Cluster, format_node_with, run, wait_for};

const SEGMENT_BYTES: &str = "4194304";
const HELD_SEGMENTS: usize = 2;
const HELD_BYTES: [&str; 2] = ["--held-bytes", "8388608"];
/// Segments that stay: those that are held, the kept records, behind the older checkpoint, spares.
const SEGMENTS_LEFT_MAX: usize = 14 + HELD_SEGMENTS;

#[test]
fn member_that_was_away_for_long_gets_a_snapshot() {
    let mut cluster = Cluster::formatted_with(3, &["--segment-bytes", SEGMENT_BYTES]);
    (0..3).for_each(|index| cluster.start_node_with(index, &HELD_BYTES));
    append(&cluster, 0..10);
    cluster.wait_until_equal();
    let away = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill_node(away);
    append(&cluster, 10..110);
    assert_eq!(cluster.client().trim(Position(90), None).expect("it leads"), Position(90));
    let others = [(away + 1) % 3, (away + 2) % 3];
    wait_for("the others remove more than they hold for the one that is away", || {
        let counts = others.map(|index| segments(&cluster.nodes[index].data));
        counts.iter().all(|count| *count <= SEGMENTS_LEFT_MAX).then_some(())
    });

    cluster.start_node_with(away, &HELD_BYTES);
    append(&cluster, 110..115);
    cluster.wait_until_equal();
    wait_for("it has every kept record", || {
        cluster.nodes[away].status()?.snapshot.is_none().then_some(())
    });
    assert!(cluster.nodes[away].log().contains("a snapshot is installed"));
    check_records(&cluster, away, 90..115);

    // It goes on from there after a crash, and can lead.
    cluster.kill_node(away);
    cluster.start_node_with(away, &HELD_BYTES);
    cluster.wait_until_equal();
    check_records(&cluster, away, 90..115);
    let id = cluster.nodes[away].id.to_string();
    wait_for("it leads", || {
        run(&["transfer-leader", "--to", &id, "--target", &cluster.targets()]);
        (cluster.leader() == Some(away)).then_some(())
    });
    append(&cluster, 115..120);
    cluster.wait_until_equal();
    (0..3).for_each(|index| check_records(&cluster, index, 90..120));

    // Another directory under the same id is refused: it gets no snapshot.
    cluster.kill_node(away);
    let data = cluster.nodes[away].data.clone();
    std::fs::remove_dir_all(&data).expect("the node does not run");
    let members: Vec<String> =
        cluster.nodes.iter().map(|node| format!("{}={}", node.id, node.address)).collect();
    let flags = ["--segment-bytes", SEGMENT_BYTES];
    format_node_with(&data, "test", cluster.nodes[away].id, &members.join(","), &flags);
    cluster.start_node_with(away, &HELD_BYTES);
    wait_for("the others refuse it", || {
        let status = cluster.nodes[others[0]].status()?;
        let member = status.members.iter().find(|member| member.id == cluster.nodes[away].id)?;
        member.refused.as_ref().map(drop)
    });
    let wiped = wait_for("it answers", || cluster.nodes[away].status());
    assert_eq!((wiped.applied, wiped.snapshot), (0, None));
}
