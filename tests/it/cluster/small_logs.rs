//! Small logs beside a large one: their record indexes, and the feature level that those need.

use loggos_client::{LogConfig, NewRecord};

use crate::harness::segments::{append, flip, read_own};
use crate::harness::{Cluster, wait_for};

#[test]
fn a_new_cluster_indexes_its_small_logs_once_it_is_large() {
    let cluster = Cluster::start_with(1, &["--segment-bytes", "4M"], &[]);
    let client = cluster.client();
    let create = |number| client.create_log(&LogConfig::named(&format!("small-{number}"))).unwrap();
    let small = Vec::from_iter((0..16).map(create))[3];
    client.of_log(small).append(&[NewRecord::new("one").with_key("key")]).unwrap();
    append(&cluster, 0..8);
    let contents = || Vec::from_iter(read_own(&cluster, 0, small, 0).unwrap().iter());
    let (expected, data) = (contents(), &cluster.nodes[0].data);
    let index = data.join("group-0000/summary-0000000000000001-0");
    assert!(!index.exists());
    append(&cluster, 8..264);
    wait_for("the first segment is indexed", || index.exists().then_some(()));
    assert!(cluster.nodes[0].status().unwrap().feature_level >= 6);
    // Without its footer, only the index can find the record.
    flip(data, 1, (4 << 20) - 10);
    assert_eq!(contents(), expected);
}
