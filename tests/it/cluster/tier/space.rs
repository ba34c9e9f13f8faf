//! Deleted records leave the store, although other logs were uploaded with them.

use std::fs;
use std::path::Path;

use loggos_client::LogConfig;

use super::{objects, set_tier};
use crate::harness::{Cluster, scratch_dir};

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
        client.of_log(log).append(&[*name]).unwrap();
    }
    upload_together(&cluster, store.path(), &names);
    for (index, one) in names.into_iter().enumerate() {
        for other in &names[index + 1..] {
            let expected = usize::from([one, other] == ["six-days", "week"]);
            assert_eq!(objects_with(store.path(), &[one, other]), expected, "{one}, {other}");
        }
    }
}
