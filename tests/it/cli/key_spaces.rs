//! Exporting, importing, listing and removing key spaces.

use std::fs;

use serde_json::Value;

use crate::harness::{Cluster, scratch_dir};

#[test]
fn an_export_comes_back_exactly_or_not_at_all() {
    let (mut cluster, folder) = (Cluster::formatted_with(1, &["--groups", "2"]), scratch_dir());
    cluster.start_node(0);
    let run = |line: &str| cluster.command(&format!("kv {line}"));
    let fails = |line: &str, why| assert!(run(line).unwrap_err().contains(why), "{line}: {why}");
    // More than one part, so that a failed import has something to discard.
    for number in 0..8 {
        run(&format!("put k{} {}", number % 7, "x".repeat(100_000))).unwrap();
    }
    run("put leased ü --ttl 3600").unwrap();
    let file = folder.path().join("keys").display().to_string();
    assert_eq!(run(&format!("export {file}")).unwrap(), "8\n");
    fails(&format!("export {file}"), "exists already");
    fails(&format!("import {file}"), "not empty");
    fails(&format!("export --to-etcd {}", cluster.targets()), "add --without-revisions");
    fails("import /dev/zero", "not a complete Loggos snapshot");

    let (text, import) = (fs::read_to_string(&file).unwrap(), format!("import {file} --space b"));
    let bad = [
        (text[..text.rfind('{').unwrap()].to_owned(), "cut off"),
        (text.replacen("eHh4", "eXh4", 1), "checksum"),
        (text.repeat(2), "follows the end"),
    ];
    for (content, why) in bad {
        fs::write(&file, content).unwrap();
        fails(&import, why);
        assert!(run("space --space b").unwrap().contains("\"bytes\":0,"));
    }
    fs::write(&file, format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"))).unwrap();
    assert_eq!(run(&format!("{import} --keep-revision")).unwrap(), "8\n");
    assert!(run("export --space b").unwrap() == text);

    fails("remove-space default", "--force");
    fails("remove-space typo", "no key space");
    run("remove-space default --force").unwrap();
    fails("watch k1 --from 11", "compacted");
    cluster.kill_node(0);
    cluster.start_node(0);
    let listed = cluster.command("kv spaces --json").unwrap();
    let [only]: [Value; 1] = serde_json::from_str(&listed).unwrap();
    assert!(only["name"] == "b" && only["revision"] == 10 && only["leases"] == 1, "{only}");
    assert_eq!(cluster.command("kv put again 1").unwrap(), "12\n");

    // The source has used revisions beyond those of the file.
    cluster.command(&format!("kv import {file} --space c")).unwrap();
    let next = cluster.command("kv put again 1 --space c").unwrap();
    assert!(next.trim().parse::<u64>().unwrap() > 12, "{next}");
}
