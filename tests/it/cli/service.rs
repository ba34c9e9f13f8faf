//! A node that runs as a service keeps working when root administers it, and gets restarted.

use std::net::TcpListener;

use super::arguments::shell;
use crate::harness::{Cluster, skip};

#[test]
fn root_leaves_files_to_the_service_user() {
    if !rustix::process::geteuid().is_root() {
        return skip("changing owners needs root");
    }
    let mut cluster = Cluster::formatted(2);
    let run = |cluster: &Cluster, script| {
        let output = shell(cluster, script);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run(
        &cluster,
        "loggos cert ca --cluster c --dir certs; loggos cert node 1 --dir certs
         mkdir empty parent; chown -R 7400:7401 node-1 certs empty parent
         touch soft hard node-1/key; ln -s ../soft node-1/group-s; ln hard node-1/group-h
         loggos cert node 1 --dir certs
         loggos format --data empty --cluster c --node 1 --members 1=a:1 --segment-bytes 4M
         loggos format --data parent/a/b --cluster c --node 1 --members 1=a:1 --segment-bytes 4M
         loggos recover --data node-1 --abandon-members 2
         rm node-1/group-[sh]; mv node-1/key .",
    );
    let of_root = "find node-1 certs/*.key empty parent soft hard key -uid 0 -o -gid 0";
    assert_eq!(run(&cluster, of_root), "soft\nhard\nkey\n");

    cluster.start_node(0);
    cluster.client().append(&["one"]).unwrap();
    run(&cluster, "loggos backup --to set; chown -R 7400 set; loggos backup --to set");
    cluster.nodes[0].terminate();
    cluster.nodes[0].wait();
    assert_eq!(run(&cluster, "find node-1 set -uid 0"), "");
}

#[test]
fn the_unit_allows_a_restart_after_a_bind_error_or_damage() {
    let unit = include_str!("../../../packaging/debian/loggos.service");
    let mut lines = unit.lines();
    let final_codes =
        lines.find_map(|line| line.strip_prefix("RestartPreventExitStatus=")).unwrap();
    let (mut cluster, taken) = (Cluster::blank(1), TcpListener::bind("127.0.0.1:0").unwrap());
    cluster.start_node_with(0, &["--http", &taken.local_addr().unwrap().to_string()]);
    let bind_error = cluster.nodes[0].wait();
    std::fs::remove_file(cluster.nodes[0].data.join("group-0000/vote")).unwrap();
    cluster.start_node(0);
    for code in [bind_error, cluster.nodes[0].wait()].map(|status| status.code().unwrap()) {
        assert!(code != 0 && final_codes.split(' ').all(|of| of.parse() != Ok(code)), "{code}");
    }
}
