//! Who can use a tier in a directory: every voter, and no other user of the host.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use crate::harness::{Cluster, free_address, loggos, scratch_dir, wait_for};

fn assert_private(path: &Path) {
    let mode = path.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o007, 0, "{} has the mode {mode:o}", path.display());
    for entry in fs::read_dir(path).into_iter().flatten() {
        assert_private(&entry.unwrap().path());
    }
}

#[test]
fn other_users_cannot_read_the_objects() {
    let (mut cluster, folder) = (Cluster::formatted(1), scratch_dir());
    cluster.start_node_under(0, "umask 0", &[]);
    let store = folder.path().join("tier");
    cluster.set_quick_tier(store.display()).unwrap();
    cluster.client().append(&["confidential"]).unwrap();
    cluster.wait_until_all_tiered("default");
    cluster.kill_node(0);
    assert_private(&store);
}

#[test]
fn the_votes_stay_with_members_that_can_use_the_store() {
    // The store's path is relative to each node's working directory.
    let (mut cluster, hosts) = (Cluster::formatted(1), [scratch_dir(), scratch_dir()]);
    let start = |cluster: &mut Cluster, index: usize| {
        let mut program = loggos();
        program.current_dir(&hosts[index]);
        cluster.spawn(index, program, &[]);
    };
    start(&mut cluster, 0);
    cluster.set_quick_tier("/proc/self/cwd/tier").unwrap();
    cluster.client().append(&["tiered"]).unwrap();
    cluster.wait_until_all_tiered("default");
    let address = free_address();
    let new = cluster.format_newcomer(address.clone());
    start(&mut cluster, new);

    let refusal = cluster.command(&format!("member replace 1 --with 2={address}")).unwrap_err();
    assert!(refusal.contains("node 2 gets no vote until it can use the tier"), "{refusal}");

    let [store, mount] = hosts.each_ref().map(|host| host.path().join("tier"));
    symlink(&store, &mount).unwrap();
    cluster.command("member promote 2").unwrap();
    fs::remove_file(&mount).unwrap();
    let refusal = cluster.command("member remove 1").unwrap_err();
    assert!(refusal.contains("node 1 is the only voter that can use the tier"), "{refusal}");

    symlink(&store, &mount).unwrap();
    wait_for("node 1 is removed", || cluster.command("member remove 1").ok());
    assert_eq!(cluster.client().read(Default::default(), Default::default()).unwrap().count(), 1);
}
