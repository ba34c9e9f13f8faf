//! Deleted records leave the store, although other logs were uploaded with them.

use std::fs;
use std::path::Path;

use loggos_client::{Compression, LogConfig, Position};

use super::{objects, restart, set_tier};
use crate::harness::{Cluster, scratch_dir, wait_for};

/// How many objects contain all of these words.
fn objects_with(store: &Path, words: &[&str]) -> usize {
    let contents = objects(store).into_iter().filter_map(|path| fs::read(path).ok());
    let texts = contents.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    texts.filter(|text| words.iter().all(|word| text.contains(word))).count()
}

/// Sets a tier once the records of these logs are all due, so that they share an upload.
fn upload_together(cluster: &Cluster, store: &Path, names: &[&str]) {
    std::thread::sleep(std::time::Duration::from_millis(1100));
    set_tier(cluster, store, "--local-retention-age 1s").unwrap();
    names.iter().for_each(|name| cluster.wait_until_all_tiered(name));
}

#[test]
fn only_logs_with_similar_retentions_share_an_object() {
    let (cluster, store) = (Cluster::start(1), scratch_dir());
    let (client, names) = (cluster.client(), ["six-days", "hour", "for-ever", "week", "sized"]);
    for (name, limit) in names.iter().zip(["age 6d", "age 1h", "age none", "age 7d", "bytes 1G"]) {
        let log = client.create_log(&LogConfig::named(name)).unwrap();
        cluster.command(&format!("log set {name} --retention-{limit}")).unwrap();
        // The audit log of a cluster with tokens contains the names themselves.
        client.of_log(log).append(&[name.to_uppercase()]).unwrap();
    }
    upload_together(&cluster, store.path(), &names);
    for (index, one) in names.into_iter().enumerate() {
        for other in &names[index + 1..] {
            let expected = usize::from([one, other] == ["six-days", "week"]);
            let shared = objects_with(store.path(), &[&one.to_uppercase(), &other.to_uppercase()]);
            assert_eq!(shared, expected, "{one}, {other}");
        }
    }
}

/// A record of this size that cannot be compressed.
fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut rng = loggos_base::rng::Rng::new(seed);
    (0..bytes).map(|_| rng.next_u64() as u8).collect()
}

#[test]
fn a_deleted_log_gives_its_space_back_once_the_upgrade_is_finalized() {
    let (cluster, store) = (Cluster::start_at_level_0(1), scratch_dir());
    let client = cluster.client();
    let large = client.create_log(&LogConfig::named("large")).unwrap();
    client.append(&[noise(1, 100_000)]).unwrap();
    client.of_log(large).append(&[noise(2, 900_000)]).unwrap();
    upload_together(&cluster, store.path(), &["default", "large"]);
    client.delete_log(large).unwrap();
    let progress = || client.block_on(async |client| client.tier().status().await).ok()?.progress;
    wait_for("the dead bytes are reported", || {
        progress()?.dead_bytes.filter(|dead| *dead > 900_000)
    });
    let refusal = cluster.command("cluster set --tier-erasure-period 1d").unwrap_err();
    assert!(refusal.contains("needs feature level 8"), "{refusal}");
    std::thread::sleep(std::time::Duration::from_secs(1));
    let sizes = objects(store.path()).into_iter().flat_map(fs::metadata).map(|file| file.len());
    let with_records: Vec<u64> = sizes.filter(|size| *size > 100_000).collect();
    let is_untouched = matches!(with_records[..], [size] if size > 1_000_000);
    assert!(is_untouched, "an older version could not read a rewrite");

    cluster.command("cluster upgrade --finalize").unwrap();
    wait_for("the space is free", || progress()?.stored_bytes.filter(|stored| *stored < 150_000));
    cluster.command("tier verify").unwrap();
}

#[test]
fn a_few_trimmed_records_are_erased_and_the_rest_can_be_restored() {
    let (mut cluster, scratch) = (Cluster::start(1), scratch_dir());
    let [store, set] = ["tier", "set"].map(|name| scratch.path().join(name));
    let (client, names) = (cluster.client(), ["plain", "packed"]);
    let logs = names.map(|name| client.of_log(client.create_log(&LogConfig::named(name)).unwrap()));
    for (log, codec) in logs.iter().zip([Compression::None, Compression::Lz4]) {
        log.set_compression(codec).unwrap();
        log.append(&["SECRET".to_owned(), "kept ".repeat(100)]).unwrap();
    }
    upload_together(&cluster, &store, &names);
    for (log, name) in logs.iter().zip(names) {
        log.append(&[noise(1, 20_000)]).unwrap();
        cluster.wait_until_all_tiered(name);
    }
    assert_eq!(objects_with(&store, &["SECRET"]), 1);
    logs.iter().for_each(|log| _ = log.trim(Position(1), None).unwrap());
    let contents = |cluster: &Cluster| {
        names.map(|name| cluster.command(&format!("read --json --log {name}")).unwrap())
    };
    let expected = contents(&cluster);
    let refusal = cluster.command("cluster set --tier-erasure-period 1s").unwrap_err();
    assert!(refusal.contains("at least four grace periods"), "{refusal}");
    cluster.command("cluster set --tier-erasure-period 2s").unwrap();
    wait_for("the records are erased", || (objects_with(&store, &["SECRET"]) == 0).then_some(()));

    restart(&mut cluster);
    assert_eq!(contents(&cluster), expected);
    cluster.command(&format!("backup --to {}", set.display())).unwrap();
    let mut files = fs::read_dir(&set).unwrap().map(|file| file.unwrap().file_name());
    assert!(!files.any(|name| name.to_str().unwrap().starts_with("records-")), "all is copied");
    cluster.kill_node(0);
    for (flag, source) in [("from", set), ("from-tier", store)] {
        let target = Cluster::start(1);
        target.command(&format!("restore --{flag} {}", source.display())).unwrap();
        assert_eq!(contents(&target), expected, "{flag}");
    }
}
