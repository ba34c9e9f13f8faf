//! A restore does not lose what it has restored, or bring back what must stay gone.

use loggos_client::ClientOptions;

use super::gateways::MARKER;
use super::*;
use crate::harness::free_ports;
use crate::harness::http::{get, wait_until_ready};

#[test]
fn expired_records_are_restored_only_with_a_decision() {
    let source = Cluster::start(1);
    let set = folder(&source);
    source.client().append(&["old"]).unwrap();
    let expiry_ms = contents(&source)["default"].1[0].timestamp_ms + 2000;
    backup(&source, &set);
    let mut point = first_point(&set);
    point["logs"][0]["retention"] = json!(Retention { age_s: Some(2), ..Retention::default() });
    replace_first_point(&set, &point);
    let now_ms = || std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    wait_for("it expires", || (now_ms() > expiry_ms.into()).then_some(()));

    let target = Cluster::start(1);
    let said = messages(&command(&target, &["restore", "--from", &set]), 3);
    assert!(said.contains("--without-retention") && said.contains("--apply-retention"), "{said}");
    messages(&run(&["restore", "--from", &set, "--check"]), 0);
    assert_eq!(restore(&target, &set, &["--without-retention"]), Some(0));
    assert_eq!(target.command("read").unwrap(), "old\n");
    assert_eq!(restore(&Cluster::start(1), &set, &["--apply-retention"]), Some(0));
}

#[test]
fn earlier_point_does_not_bring_back_a_revoked_token() {
    let dir = scratch_dir();
    secure::choose(Some(&Keys::make(dir.path().join("keys"), "test", 1)));
    let source = Cluster::start(1);
    let set = folder(&source);
    for line in ["create kept", "create leaked", "", "revoke leaked", "create later", ""] {
        match line.split_once(' ') {
            Some(("create", _)) => {
                _ = source.command(&format!("token {line} --allow admin")).unwrap()
            }
            Some(_) => _ = source.command(&format!("token {line}")).unwrap(),
            None => _ = backup(&source, &set),
        }
    }
    let target = Cluster::start(1);
    assert_eq!(restore(&target, &set, &["--point", "1"]), Some(0));
    let tokens = target.command("token list").unwrap();
    assert_eq!(["kept", "leaked", "later"].map(|name| tokens.contains(name)), [true, false, false]);

    std::fs::write(format!("{set}/point-000002"), "damaged").unwrap();
    let target = Cluster::start(1);
    let said = messages(&command(&target, &["restore", "--from", &set, "--point", "1"]), 3);
    assert!(said.contains("point 2 is unreadable"), "{said}");
    assert_eq!(restore(&target, &set, &["--point", "1", "--without-tokens"]), Some(0));
}

#[test]
fn unfinished_restore_serves_no_client_in_any_group() {
    secure::choose(None);
    let source = Cluster::start(1);
    let (set, names) = (folder(&source), ["a", "b", "c", "d", "last"]);
    names.iter().for_each(|name| _ = create(&source.client(), name).append(&["x"]).unwrap());
    backup(&source, &set);

    for abandons in [false, true] {
        let mut target = Cluster::formatted_with(1, &["--groups", "3"]);
        let http = format!("127.0.0.1:{}", free_ports(1)[0]);
        target.start_node(0);
        // This log rejects its record, which stops the restore.
        create(&target.client(), "last").fence(FenceToken(1)).unwrap();
        create(&target.client(), MARKER);
        assert_eq!(restore(&target, &set, &["--resume"]), Some(4));
        target.kill_node(0);
        target.start_node_with(0, &["--http", &http]);
        wait_until_ready(&http);

        let refused = ["kv put k v", "kv get k", "log create e", &format!("backup --to {set}-2")];
        let reads = names.map(|name| format!("read {name}"));
        for line in reads.iter().map(String::as_str).chain(refused) {
            let said = target.command(line).unwrap_err();
            assert!(said.contains("is unfinished"), "{line}: {said}");
        }
        assert_eq!(get(&http, "/api/v1/logs/a/records").status, 503);
        let operation_timeout = std::time::Duration::from_secs(2);
        let options = ClientOptions { operation_timeout, ..ClientOptions::default() };
        let writer = Client::connect([target.targets()], options).unwrap();
        let said = writer.append(&["too early"]).unwrap_err().to_string();
        assert!(said.contains("is unfinished"), "{said}");

        if abandons {
            target.command("restore --abandon").unwrap();
            target.command("restore --abandon").unwrap_err();
        } else {
            let last = writer.find_log("last", ReadLevel::ReadIndex).unwrap().unwrap();
            writer.delete_log(LogId(last.log)).unwrap();
            assert_eq!(restore(&target, &set, &["--resume"]), Some(0));
        }
        assert_eq!(target.command("read a").unwrap(), "x\n");
        assert_eq!(target.client().append(&["in time"]).unwrap().first, Position(0));
    }
}
