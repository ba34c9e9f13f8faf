//! SCRAM, and ACLs as the rules of access tokens.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_client::blocking::Client;
use loggos_client::{
    Action, AppendOptions, ClientOptions, FenceToken, GroupId, LogConfig, LogId, Position,
    ReadLevel, Retention, Secret, Token,
};
use loggos_kafka::Code;
use loggos_kafka::records::{Batch, Intake, KafkaRecord, Rules};
use loggos_kafka::wire::Writer;
use loggos_protocol::mail::MailRequest;
use loggos_protocol::token_records::{EditCommand, TokenEdit};
use ring::{digest, hmac, pbkdf2};

use super::client::{Kafka, batch, record, start_formatted};
use crate::harness::{Cluster, loggos, scratch_dir, stderr, wait_for};

const TOPIC: i8 = 2;
const CLUSTER: i8 = 4;
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const ALTER: i8 = 7;
const MECHANISMS: [&str; 2] = ["SCRAM-SHA-256", "SCRAM-SHA-512"];

/// An ACL: the type and literal name of a resource, the principal and the operation.
type Acl<'a> = (i8, &'a str, &'a str, i8);

/// One node with three groups that requires tokens.
struct Secured {
    cluster: Cluster,
    broker: String,
    root: Secret,
    folder: tempfile::TempDir,
}

impl Secured {
    fn start() -> Secured {
        let (folder, root) = (scratch_dir(), Secret::of_random([7; 32]));
        let file = folder.path().join("root");
        std::fs::write(&file, root.expose()).unwrap();
        let flags = ["--root-token-file", file.to_str().unwrap()];
        let (cluster, mut brokers) = start_formatted(1, &["--groups", "3"], &flags);
        Secured { cluster, broker: brokers.remove(0), root, folder }
    }

    fn client(&self) -> Client {
        self.client_of(&self.root)
    }

    fn log(&self, name: &str) -> LogId {
        LogId(self.client().find_log(name, ReadLevel::ReadIndex).unwrap().unwrap().log)
    }

    fn client_of(&self, secret: &Secret) -> Client {
        let options = ClientOptions { token: Some(secret.clone()), ..ClientOptions::default() };
        wait_for("it answers", || Client::connect(self.cluster.addresses(), options.clone()).ok())
    }

    fn create_token(&self, name: &str, rules: &[&str]) -> Secret {
        let logs = rules.iter().map(|rule| (*rule).to_owned()).collect();
        self.client().create_token(&Token { name: name.into(), logs, ..Token::default() }).unwrap()
    }

    fn session(&self, secret: &Secret) -> Kafka {
        let mut kafka = Kafka::connect(&self.broker);
        assert_eq!(kafka.log_in(secret.expose()), 0);
        kafka
    }

    /// Logs in by SCRAM, and checks the server's signature. Returns the code of a refusal.
    fn scram(&self, mechanism: &str, user: &str, secret: &Secret) -> Result<Kafka, i16> {
        let (stretch, mac) = match mechanism {
            "SCRAM-SHA-256" => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
            _ => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
        };
        let sign = |key: &[u8], text: &str| {
            hmac::sign(&hmac::Key::new(mac, key), text.as_bytes()).as_ref().to_vec()
        };
        let mut kafka = Kafka::connect(&self.broker);
        assert_eq!(kafka.call(17, 1, |out| out.string(mechanism)).i16(), Ok(0));
        let mut exchange = |message: String| {
            let mut reply = kafka.call(36, 1, |out| out.bytes(message.as_bytes()));
            let (code, _, text) = (reply.i16().unwrap(), reply.nullable_string(), reply.bytes());
            if code == 0 { Ok(String::from_utf8(text.unwrap().into()).unwrap()) } else { Err(code) }
        };
        let first = format!("n={user},r=abc");
        let challenge = exchange(format!("n,,{first}"))?;
        let fields = Vec::from_iter(challenge.split(',').map(|field| &field[2..]));
        let (salt, iterations) = (STANDARD.decode(fields[1]).unwrap(), fields[2].parse().unwrap());
        let mut salted = vec![0; mac.digest_algorithm().output_len()];
        let iterations = NonZeroU32::new(iterations).unwrap();
        pbkdf2::derive(stretch, iterations, &salt, secret.expose().as_bytes(), &mut salted);
        let (key, signed) = (sign(&salted, "Client Key"), format!("c=biws,r={}", fields[0]));
        let transcript = format!("{first},{challenge},{signed}");
        let mask = sign(digest::digest(mac.digest_algorithm(), &key).as_ref(), &transcript);
        let proof = STANDARD.encode(Vec::from_iter(key.iter().zip(mask).map(|(a, b)| a ^ b)));
        let signature = STANDARD.encode(sign(&sign(&salted, "Server Key"), &transcript));
        assert_eq!(exchange(format!("{signed},p={proof}"))?, format!("v={signature}"));
        Ok(kafka)
    }

    fn run_as_root(&self, args: &[&str]) {
        let mut command = loggos();
        command.env("LOGGOS_TOKEN", self.root.expose()).args(args);
        let output = command.args(["--target", &self.cluster.targets()]).output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }
}

impl Kafka {
    fn change_acls(&mut self, key: i16, acls: &[Acl<'_>]) -> loggos_kafka::wire::Reader {
        let mut response = self.call(key, 1, |out| {
            out.structs(acls, |out, (resource, name, principal, operation)| {
                out.i8(*resource);
                out.string(name);
                out.i8(3);
                out.string(principal);
                out.string("*");
                out.i8(*operation);
                out.i8(3);
            });
        });
        response.i32().unwrap();
        response
    }

    fn create_acls(&mut self, acls: &[Acl<'_>]) -> Vec<i16> {
        let results =
            self.change_acls(30, acls).structs(|it| Ok((it.i16()?, it.nullable_string()?)));
        results.unwrap().into_iter().map(|(code, _)| code).collect()
    }

    /// Returns the filter's error code, and that of its first match.
    fn delete_acl(&mut self, acl: Acl<'_>) -> (i16, Option<i16>) {
        let mut response = self.change_acls(31, &[acl]);
        let (_, code, _) = (response.i32(), response.i16().unwrap(), response.nullable_string());
        (code, (response.i32().unwrap() > 0).then(|| response.i16().unwrap()))
    }

    fn delete_one_topic(&mut self, name: &str) -> i16 {
        let mut response = self.call(20, 1, |out| {
            out.array([name], |out, name| out.string(name));
            out.i32(30_000);
        });
        _ = (response.i32(), response.i32(), response.string());
        response.i16().unwrap()
    }
}

#[test]
fn scram_admits_only_the_holder_of_a_valid_token() {
    let secured = Secured::start();
    secured.session(&secured.root).create_topic("own", 1);
    let secret = secured.create_token("shop", &["append:kafka/own/*"]);
    let (records, failed) = (batch(None, &[record(b"x")]), Code::SaslAuthenticationFailed.into());
    for (offset, mechanism) in (0..).zip(MECHANISMS) {
        let mut shop = secured.scram(mechanism, "shop", &secret).unwrap();
        assert_eq!(shop.produce("own", 0, &records), Ok(offset));
        assert_eq!(shop.fetch("own", 0), Err(Code::TopicAuthorizationFailed.into()));
        let wrong = [("shop", &secured.root), ("nobody", &secret), ("root", &secured.root)];
        for (user, secret) in wrong {
            assert_eq!(secured.scram(mechanism, user, secret).err(), Some(failed), "{user}");
        }
    }

    // A session does not pass to a later token with the same name and permissions.
    let mut shop = secured.scram(MECHANISMS[0], "shop", &secret).unwrap();
    secured.client().revoke_token("shop").unwrap();
    let successor = secured.create_token("shop", &["append:kafka/own/*"]);
    wait_for("the session ends", || {
        shop.send_produce(-1, "own", 0, &records);
        shop.receive().is_none().then_some(())
    });
    assert_eq!(secured.scram(MECHANISMS[0], "shop", &secret).err(), Some(failed));
    let mut shop = secured.scram(MECHANISMS[0], "shop", &successor).unwrap();
    assert_eq!(shop.produce("own", 0, &records), Ok(2));
}

#[test]
fn hash_of_a_secret_opens_nothing_without_an_administrator() {
    let secured = Secured::start();
    let [secret, other] = ["shop", "other"].map(|name| secured.create_token(name, &["all:*"]));
    let hash_of = |secret: &Secret| {
        let hash = digest::digest(&digest::SHA256, secret.expose().as_bytes());
        Secret::of_hash(hash.as_ref().try_into().unwrap())
    };
    let is_admitted = |token| {
        let options = ClientOptions { token: Some(token), ..ClientOptions::default() };
        Client::connect(secured.cluster.addresses(), options).is_ok_and(|it| it.status().is_ok())
    };
    assert!(is_admitted(hash_of(&secret).vouched_by(&secured.root)));
    assert!(!is_admitted(hash_of(&secret)));
    assert!(!is_admitted(hash_of(&secret).vouched_by(&other)));
    assert!(!is_admitted(hash_of(&secured.root).vouched_by(&secured.root)));
    assert_ne!(Kafka::connect(&secured.broker).log_in(hash_of(&secret).expose()), 0);
}

#[test]
fn each_acl_grants_one_operation_until_it_is_deleted() {
    let secured = Secured::start();
    let (mut admin, secret) = (secured.session(&secured.root), secured.create_token("shop", &[]));
    let (records, denied) = (batch(None, &[record(b"x")]), Code::TopicAuthorizationFailed.into());
    let [read, write, create] = [("in", READ), ("out", WRITE), ("out", CREATE)]
        .map(|(topic, operation)| (TOPIC, topic, "User:shop", operation));
    admin.create_topic("in", 1);
    assert_eq!(admin.create_acls(&[read, write, create, read]), [0; 4]);

    let mut shop = secured.session(&secret);
    assert_eq!(shop.create_topics(&["out", "other"], 1, &[]), [0, denied]);
    assert_eq!(shop.delete_one_topic("out"), denied);
    assert_eq!(shop.produce("out", 0, &records), Ok(0));
    assert_eq!((shop.produce("in", 0, &records), shop.fetch("out", 0)), (Err(denied), Err(denied)));
    assert!(shop.fetch("in", 0).is_ok());
    let forbidden = Code::ClusterAuthorizationFailed.into();
    assert_eq!(
        (shop.create_acls(&[write]), shop.delete_acl(read)),
        (vec![forbidden], (forbidden, None))
    );

    // A fetch that is already waiting gets no record from after the deletion.
    shop.send_fetch("in", &[0], 30_000, 1000);
    assert_eq!([read, read].map(|acl| admin.delete_acl(acl)), [(0, Some(0)), (0, None)]);
    assert_eq!(admin.produce("in", 0, &batch(None, &[record(b"secret")])), Ok(0));
    let response = shop.receive().map(|it| it.into_rest()).unwrap_or_default();
    assert!(!String::from_utf8_lossy(&response).contains("secret"));
    let mut shop = secured.session(&secret);
    assert_eq!((shop.fetch("in", 0), shop.produce("out", 0, &records)), (Err(denied), Ok(1)));

    // A grant reaches an open connection before it is confirmed.
    let more = [(CLUSTER, "kafka-cluster", "User:shop", CREATE), (TOPIC, "in", "User:shop", WRITE)];
    assert_eq!(admin.create_acls(&more), [0, 0]);
    assert_eq!(shop.produce("in", 0, &records), Ok(1));
    let client = secured.client();
    let old = client.create_log(&LogConfig::named("kafka/old/0")).unwrap();
    client.of_log(old).append(&["kept"]).unwrap();
    assert_eq!(shop.create_topics(&["old"], 1, &[["retention.ms", "1"]]), [denied]);
    assert_eq!(admin.create_acls(&[(TOPIC, "out", "User:shop", ALTER)]), [0]);
    assert_eq!(shop.grow("out", 2, false), 0);
    let old = client.create_log(&LogConfig::named("kafka/out/2")).unwrap();
    client.of_log(old).append(&["kept"]).unwrap();
    assert_eq!(shop.grow("out", 3, false), denied);
    assert_eq!(
        (shop.create_topics(&["other"], 1, &[]), shop.delete_one_topic("other")),
        (vec![0], denied)
    );
}

#[test]
fn no_acl_fences_a_partition() {
    let secured = Secured::start();
    secured.session(&secured.root).create_topic("t", 1);
    let headers = vec![("loggos-fence", Some(&b"1"[..]))];
    let fenced = batch(None, &[KafkaRecord { headers, ..record(b"x") }]);
    for (name, rule) in [("writer", "append:kafka/t/*"), ("owner", "all:kafka/*")] {
        let secret = secured.create_token(name, &[rule]);
        let denied = Err(Code::TopicAuthorizationFailed.into());
        assert_eq!(secured.session(&secret).produce("t", 0, &fenced), denied);
        let log = secured.client_of(&secret).of_log(secured.log("kafka/t/0"));
        let refusal = log.fence(FenceToken(1)).unwrap_err().to_string();
        assert!(refusal.contains("an ACL does not permit"), "{refusal}");
        assert!(log.trim(Position(0), Some(FenceToken(1))).is_err());
        log.append(&["the session goes on, and there is no fence"]).unwrap();
    }
    let (actions, logs) = (vec![Action::Append], vec!["kafka/t/*".into()]);
    let token = Token { name: "ledger".into(), actions, logs, ..Token::default() };
    let secret = secured.client().create_token(&token).unwrap();
    assert_eq!(secured.session(&secret).produce("t", 0, &fenced), Ok(2));
}

#[test]
fn other_ports_give_an_acl_only_the_records_of_partitions() {
    let secured = Secured::start();
    assert_eq!(secured.session(&secured.root).create_topics(&["t"], 1, &[]), [0]);
    let rules = ["all:kafka/*", "all:kafka-groups/*", "append:kafka-cluster"];
    let (admin, user) = (secured.client(), secured.client_of(&secured.create_token("u", &rules)));
    let partition = user.of_log(secured.log("kafka/t/0"));
    partition.append(&["a", "b"]).unwrap();
    partition.trim(Position(1), None).unwrap();

    assert!(user.create_log(&LogConfig::named("kafka/t/1")).is_err());
    assert!(user.delete_log(partition.log()).is_err());
    assert!(
        partition.set_retention(Retention { age_s: Some(86_400), ..Default::default() }).is_err()
    );
    let commit = async |user: &loggos_client::Client| {
        user.transaction().append(partition.log(), &["c"]).commit().await
    };
    assert!(user.block_on(commit).is_err());
    for name in ["kafka/notes", "kafka-groups/g", "kafka-cluster"] {
        let log = user.of_log(admin.create_log(&LogConfig::named(name)).unwrap());
        assert!(log.append(&["x"]).is_err(), "{name}");
        assert!(log.read(Position(0), Default::default()).is_err(), "{name}");
    }

    // A node does not check the inside of a batch, so a malformed one would stop all consumers.
    let sent = batch(None, &[record(b"x")]);
    let block = Batch::parse(&sent).unwrap().store(&mut Intake::from(Rules::default())).unwrap();
    let store = async |log: &loggos_client::Client| {
        let block = (block.bytes.clone().into(), block.records);
        log.queue_producer_block(block, AppendOptions::default(), None, None).await.await
    };
    assert!(partition.block_on(store).is_err());
    assert_eq!(admin.of_log(partition.log()).block_on(store), Ok(Position(2)));
}

#[test]
fn an_acl_implies_only_the_descriptions_that_it_does_in_kafka() {
    let secured = Secured::start();
    secured.session(&secured.root).create_topic("t", 1);
    for (permission, expected) in [
        ("read", (true, false)),
        ("append", (true, false)),
        ("delete", (true, false)),
        ("alter", (true, false)),
        ("describe", (true, false)),
        ("create", (false, false)),
        ("alter-configs", (false, true)),
        ("describe-configs", (false, true)),
        ("all", (true, true)),
    ] {
        let rule = format!("{permission}:kafka/t/*");
        let mut user = secured.session(&secured.create_token(permission, &[&rule]));
        let mut settings = user.call(32, 0, |out| {
            out.array([TOPIC], Writer::i8);
            out.string("t");
            out.null_array();
        });
        _ = (settings.i32(), settings.i32());
        let found = (user.offset_at("t", -1).is_ok(), settings.i16() == Ok(0));
        assert_eq!(found, expected, "{permission}");
    }
}

#[test]
fn acls_that_no_rule_can_express_are_refused() {
    let secured = Secured::start();
    let mut admin = secured.session(&secured.root);
    secured.run_as_root(&["token", "create", "shop", "--allow=read", "--log=kafka/*"]);
    let invalid = Code::InvalidRequest.into();
    let refused = [
        (TOPIC, "t", "User:nobody", READ),
        (TOPIC, "t", "User:*", READ),
        (TOPIC, "t", "shop", READ),
        (TOPIC, "a/b", "User:shop", READ),
        (TOPIC, "a b", "User:shop", READ),
        (CLUSTER, "kafka-cluster", "User:shop", ALTER),
    ];
    assert_eq!(admin.create_acls(&refused), [invalid; 6]);
    assert_eq!(admin.delete_acl((TOPIC, "*", "User:shop", READ)), (0, Some(invalid)));
    assert_eq!(secured.client().list_tokens().unwrap()[0].logs, ["kafka/*"]);
}

#[test]
fn parallel_changes_all_take_effect() {
    let secured = Secured::start();
    secured.create_token("shop", &[]);
    std::thread::scope(|scope| {
        for index in 0..8 {
            let mut admin = secured.session(&secured.root);
            scope.spawn(move || {
                let topic = format!("t{index}");
                let acls = [READ, WRITE].map(|operation| (TOPIC, &*topic, "User:shop", operation));
                assert_eq!(admin.create_acls(&acls), [0, 0]);
                assert_eq!(admin.delete_acl(acls[0]), (0, Some(0)));
            });
        }
    });
    let mut rules = secured.client().list_tokens().unwrap().remove(0).logs;
    rules.sort();
    assert_eq!(rules, Vec::from_iter((0..8).map(|index| format!("append:kafka/t{index}/*"))));
}

#[test]
fn rule_that_only_one_group_has_is_listed_and_deleted() {
    let secured = Secured::start();
    let (mut admin, client) = (secured.session(&secured.root), secured.client());
    secured.create_token("shop", &["read:a"]);
    for group in 0..3 {
        let entries = vec!["read:kafka/t/*".to_owned()];
        let edit = TokenEdit { name: "shop".into(), is_grant: true, entries };
        let asked = MailRequest::EditToken(EditCommand { seen: 1 + u64::from(group), edit });
        let reply = client.block_on(async |all| all.of_group(GroupId(group)).ask_mail(asked).await);
        assert_eq!(reply, Ok(None));
        assert_eq!(admin.delete_acl((TOPIC, "t", "User:shop", READ)), (0, Some(0)), "{group}");
        assert_eq!(client.list_tokens().unwrap()[0].logs, ["read:a"]);
    }
}

#[test]
fn verifiers_and_rules_survive_a_restore() {
    let source = Secured::start();
    let secret = source.create_token("shop", &["read:kafka/old/*"]);
    source.run_as_root(&["token", "grant", "shop", "create:kafka/new/*"]);
    let set = source.folder.path().join("set").display().to_string();
    source.run_as_root(&["backup", "--to", &set]);

    let target = Secured::start();
    target.client();
    target.run_as_root(&["restore", "--from", &set]);
    let mut shop = target.scram(MECHANISMS[1], "shop", &secret).unwrap();
    let denied = Code::TopicAuthorizationFailed.into();
    assert_eq!(shop.create_topics(&["new", "old"], 1, &[]), [0, denied]);
}
