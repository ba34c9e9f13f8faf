//! Access tokens that are bound to a certificate's subject, on the native, HTTP and etcd ports.

use std::process::Command;

use loggos_client::blocking::Client;
use loggos_client::{ClientError, ClientOptions, RefuseReason, Secret};

use super::security::secure_cluster;
use crate::harness::{Cluster, free_address, http, skip};

const CREATE: &str = "token create shop --certificate-subject shop --log * --allow";

#[test]
fn certificate_authenticates_until_revoked_and_after_a_restore() {
    let (cluster, keys, folder) = secure_cluster(1, &["--groups", "2"]);
    ["shop", "other"].iter().for_each(|name| keys.cert(&["client", name]));
    assert_eq!(cluster.command(&format!("{CREATE} append")).unwrap(), "");
    assert!(cluster.command("token list --certificate-subject shop").unwrap().contains("append"));
    for (subject, why) in [("shop", "another token has"), ("CN=shop", "only the common name")] {
        let error = cluster
            .command(&format!("token create again --certificate-subject {subject}"))
            .unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    let shop = keys.options_of_certificate("client-shop");
    let client = Client::connect(cluster.addresses(), shop.clone()).unwrap();
    client.append(&["first"]).unwrap();
    assert!(client.list_tokens().is_err());

    let refusal = |options| match Client::connect(cluster.addresses(), options) {
        Err(ClientError::Refused { reason: RefuseReason::Unauthenticated, text, .. }) => text,
        other => panic!("{other:?}"),
    };
    assert!(refusal(keys.options_of_certificate("client-other")).contains(r#"subject "other""#));
    assert!(!refusal(keys.options_of_certificate("node-1")).contains("subject"));
    refusal(ClientOptions { token: Secret::new("wrong"), ..shop.clone() });
    // Naming the subject is not enough, unless an administrator vouches for it.
    let named = Secret::of_certificate("shop").unwrap();
    let no_admin = Secret::new(&cluster.command("token create monitor").unwrap()).unwrap();
    for token in [named.vouched_by(&no_admin), named] {
        refusal(ClientOptions { token: Some(token), ..keys.options() });
    }

    let set = folder.path().join("set");
    cluster.command(&format!("backup --to {}", set.display())).unwrap();
    cluster.command("token revoke shop").unwrap();
    assert!(client.append(&["revoked"]).is_err());
    refusal(shop.clone());

    let restored = Cluster::start(1);
    restored.command(&format!("restore --from {}", set.display())).unwrap();
    let client = Client::connect(restored.addresses(), shop).unwrap();
    assert_eq!(client.append(&["second"]).unwrap().first.0, 1);
}

#[test]
fn gateways_hold_a_certificate_to_its_current_token() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skip("it needs curl");
    }
    let (mut cluster, keys, _folder) = secure_cluster(1, &[]);
    keys.cert(&["client", "shop"]);
    let [web, etcd] = [(); 2].map(|()| free_address());
    cluster.kill_node(0);
    cluster.start_node_with(0, &["--http", &web, "--etcd", &etcd]);
    http::wait_until_ready(&web);
    let [ca, own, key] =
        ["ca.pem", "client-shop.pem", "client-shop.key"].map(|name| keys.file(name));
    let writes = |flags: &[&str]| {
        [format!("https://{web}/api/v1/logs/default/records"), format!("https://{etcd}/v3/kv/put")]
            .map(|url| {
                let mut curl = Command::new("curl");
                curl.args(["-so/dev/null", "-w%{http_code}", "--noproxy", "*", "--cacert", &ca]);
                curl.args([
                    "--cert",
                    &own,
                    "--key",
                    &key,
                    "-Hcontent-type: application/octet-stream",
                ]);
                let output = curl.args(["-d", r#"{"key":"YQ=="}"#, &url]).args(flags).output();
                String::from_utf8(output.unwrap().stdout).unwrap()
            })
    };
    cluster.command(&format!("{CREATE} read")).unwrap();
    assert_eq!(writes(&[]), ["403", "403"]);
    cluster.command("token revoke shop").unwrap();
    cluster.command(&format!("{CREATE} append,read")).unwrap();
    assert_eq!(writes(&[]), ["200", "200"]);
    assert_eq!(writes(&["-Hauthorization: Bearer wrong"]), ["401", "401"]);
    // Repeated, because these refusals race with the request's body.
    for _ in 0..10 {
        assert_eq!(writes(&["-Hsec-fetch-site: cross-site"]), ["401", "400"]);
    }
    cluster.command("token revoke shop").unwrap();
    assert_eq!(writes(&[]), ["401", "403"]);
}
