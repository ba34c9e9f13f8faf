//! A single node with the wrong flags, a stale token or a web page must not gain access.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use loggos::embedded::{EmbeddedNode, EmbeddedOptions};
use loggos_client::blocking::Client;
use loggos_client::{Action, ClientError, ClientOptions, RefuseReason, Secret, TlsFiles, Token};

use crate::harness::http::{Gateways, try_request};
use crate::harness::secure::Keys;
use crate::harness::{
    Cluster, assert_refused, free_address, handshake, run, scratch_dir, wait_for,
};

fn restart(cluster: &mut Cluster, index: usize, flags: &[&str]) {
    cluster.kill_node(index);
    cluster.start_node_with(index, flags);
}

fn connect(addresses: Vec<String>, token: Option<&Secret>) -> Result<Client, ClientError> {
    Client::connect(addresses, ClientOptions { token: token.cloned(), ..ClientOptions::default() })
}

#[test]
fn only_all_members_together_turn_tokens_on_or_off() {
    let mut cluster = Cluster::start_with_leader(3);
    let keys = Keys::make(cluster.dir.path().join("keys"), "test", 0);
    let root = format!("--root-token-file={}", keys.file("root.token"));
    let optional = [root.as_str(), "--allow-anonymous"];
    let wait_for_epoch = |cluster: &Cluster, epoch| {
        wait_for("every node is in the epoch", || {
            cluster.addresses().into_iter().try_for_each(|address| {
                let client = connect(vec![address.clone()], Some(&keys.root())).ok()?;
                (client.status_of(&address).ok()?.epoch == epoch).then_some(())
            })
        });
    };
    let is_open = |cluster: &Cluster, index: usize| {
        let answer = handshake(&cluster.nodes[index].address, 0).1;
        assert!(matches!(answer, Ok(_) | Err(RefuseReason::Unauthenticated)), "{answer:?}");
        answer.is_ok()
    };

    // The leader alone requires tokens.
    restart(&mut cluster, 0, &[&root, "--priority=9"]);
    (1..3).for_each(|index| restart(&mut cluster, index, &optional));
    let transfer = format!("transfer-leader --to 1 --token-file {}", keys.file("root.token"));
    wait_for("node 1 leads", || cluster.command(&transfer).ok());
    connect(cluster.addresses(), Some(&keys.root())).unwrap().append(&["secret"]).unwrap();
    wait_for_epoch(&cluster, 0);
    assert!(is_open(&cluster, 1));

    (1..3).for_each(|index| restart(&mut cluster, index, &[&root]));
    wait_for_epoch(&cluster, 1);
    restart(&mut cluster, 2, &[]);
    assert_eq!(cluster.nodes[2].wait().code(), Some(2));
    assert!(cluster.nodes[2].log().contains("this cluster requires access tokens"));
    cluster.start_node_with(2, &optional);
    restart(&mut cluster, 0, &optional);
    wait_for_epoch(&cluster, 1);
    assert!((0..3).all(|index| !is_open(&cluster, index)));

    restart(&mut cluster, 1, &optional);
    wait_for_epoch(&cluster, 2);
    (0..3).for_each(|index| restart(&mut cluster, index, &[]));
    let anonymous = wait_for("the cluster is open", || connect(cluster.addresses(), None).ok());
    anonymous.append(&["anonymous"]).unwrap();
}

#[test]
fn a_presented_token_counts_in_an_open_cluster() {
    let Gateways { cluster, http, etcd } = Gateways::start(&[]);
    let (admin, actions, logs) = (cluster.client(), vec![Action::Read], vec!["default".into()]);
    let token = Token { name: "guest".into(), actions, logs, ..Token::default() };
    let secret = admin.create_token(&token).unwrap();
    let status = |address: &str, request: &str, secret: &str, body: &str| {
        let bearer = format!("Bearer {secret}");
        let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
        try_request(address, request, &headers, body.as_bytes()).unwrap().status
    };
    let changes = |secret: &str| {
        [
            status(&http, "POST /api/v1/logs", secret, r#"{"name":"new"}"#),
            status(&etcd, "POST /v3/kv/put", secret, r#"{"key":"YQ=="}"#),
            status(&http, "POST /v1/basins", secret, r#"{"basin":"some-basin"}"#),
        ]
    };
    assert_eq!(status(&http, "GET /api/v1/logs/default/tail", secret.expose(), ""), 200);
    assert_eq!(changes(secret.expose()), [403; 3]);

    admin.revoke_token("guest").unwrap();
    assert_eq!(changes(secret.expose()), [401; 3]);
    // S2's SDKs must send some token.
    assert_eq!(changes("placeholder"), [401, 401, 201]);
    for invalid in [secret, Secret::new("placeholder").unwrap()] {
        let refused = connect(cluster.addresses(), Some(&invalid)).err();
        let reason = RefuseReason::Unauthenticated;
        assert!(matches!(refused, Some(ClientError::Refused { reason: of, .. }) if of == reason));
    }
}

#[test]
fn a_web_page_cannot_reach_loopback_under_its_own_name() {
    let gateways = Gateways::start(&["--http-allow-origin", "https://proxy.example"]);
    for (address, request, body) in [
        (&gateways.http, "GET /api/v1/logs/default/records", ""),
        (&gateways.http, "GET /v1/basins", ""),
        (&gateways.http, "GET /metrics", ""),
        (&gateways.etcd, "POST /v3/kv/range", r#"{"key":"YQ=="}"#),
        (&gateways.etcd, "GET /metrics", ""),
    ] {
        let statuses = ["site.example:7480", "localhost:7480", "proxy.example"].map(|host| {
            try_request(address, request, &[("host", host)], body.as_bytes()).unwrap().status
        });
        assert_eq!(statuses, [403, 200, 200], "{request}");
    }
}

#[test]
fn an_embedded_node_needs_credentials_beyond_loopback() {
    let (folder, address) = (scratch_dir(), free_address());
    let mut options = EmbeddedOptions::new(folder.path().join("data"), &address);
    (options.cluster, options.preallocate_bytes) = ("test".to_owned(), Some(0));
    options.listen = Some("192.0.2.1:7400".parse().unwrap());
    let error = EmbeddedNode::start(&options).unwrap_err().to_string();
    assert!(error.contains("does not require TLS or tokens"), "{error}");

    let keys = Keys::make(folder.path().join("keys"), "test", 1);
    let [ca, own, key, root] =
        ["ca.pem", "node-1.pem", "node-1.key", "root.token"].map(|name| keys.file(name).into());
    options.tls = Some(TlsFiles { ca, own: Some((own, key)) });
    (options.root_token_file, options.listen) = (Some(root), None);
    let _node = EmbeddedNode::start(&options).unwrap();
    let founder = ClientOptions { allow_blank: true, ..keys.options() };
    Client::connect([&address], founder).unwrap().init_at(&address).unwrap();
    assert_eq!(handshake(&address, 0).1.err(), Some(RefuseReason::TlsRequired));
    assert!(Client::connect([&address], ClientOptions { token: None, ..keys.options() }).is_err());
}

#[test]
fn a_secret_that_every_user_can_read_is_refused() {
    let cluster = Cluster::blank(1);
    let token = tempfile::NamedTempFile::new_in("/tmp").unwrap();
    std::fs::write(&token, Secret::of_random([7; 32]).expose()).unwrap();
    let [data, path] = [&cluster.nodes[0].data, token.path()].map(|path| path.to_str().unwrap());
    let check = || run(&["serve", "--check", "--data", data, "--root-token-file", path]);
    assert!(check().status.success());
    std::fs::set_permissions(&token, Permissions::from_mode(0o644)).unwrap();
    assert_refused(&check(), 2, &[path, "chmod o-r"]);
}
