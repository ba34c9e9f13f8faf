//! Optional TLS and access tokens for test clusters.
//!
//! `LOGGOS_TEST_SECURE=all` turns both on. A number selects half of the test files, and the next
//! number the other half. A test may also choose for its own thread.

use std::cell::RefCell;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;

use loggos_client::{Certificates, ClientOptions, Secret, Tls, TlsFiles};

use super::settings::{number, test_module};

/// They speak to sockets in plain text themselves, or start nodes in ways of their own.
const ALWAYS_PLAIN: [&str; 22] = [
    "admission",
    "bad_input",
    "bench",
    "deprecated_client",
    "examples",
    "exposure",
    "forged",
    "http",
    "identity",
    "keys",
    "logging",
    "narrow_links",
    "outputs",
    "paused_gateways",
    "s2",
    "security",
    "sessions",
    "silent_flows",
    "stops",
    "stored_data",
    "upgrade",
    "without_io_uring",
];
const CLUSTER: &str = "test";
/// A node with a higher id gets its certificate from [`replace_certificate`].
const NODES_MAX: u16 = 20;

/// A folder with an authority, certificates of nodes and a root token.
#[derive(Clone, Debug)]
pub(crate) struct Keys(pub PathBuf);

thread_local! {
    static KEYS: RefCell<Option<Keys>> = RefCell::new(is_drawn().then(|| SHARED.clone()));
}

/// Whether the switch asks for TLS and tokens in the module of the calling test.
fn is_drawn() -> bool {
    let Ok(switch) = std::env::var("LOGGOS_TEST_SECURE") else { return false };
    let is_serial = std::thread::current().name() == Some("main");
    assert!(!is_serial, "LOGGOS_TEST_SECURE needs a thread for each test: no --test-threads=1");
    let Some(file) = test_module() else { return false };
    let draw = |number: u64| file.bytes().map(u64::from).fold(number, u64::wrapping_add) % 2 == 1;
    let is_drawn = switch == "all" || draw(switch.parse().expect("`all`, or a number"));
    is_drawn && !ALWAYS_PLAIN.contains(&file.as_str())
}

/// The keys of all drawn tests in this process.
static SHARED: LazyLock<Keys> = LazyLock::new(|| {
    let slot = number("NEXTEST_TEST_GLOBAL_SLOT").map_or(0, |slot: u32| slot + 1);
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("keys-{slot}"));
    // An earlier run may have left it.
    drop(std::fs::remove_dir_all(&folder));
    Keys::make(folder, CLUSTER, NODES_MAX)
});

fn run(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_loggos")).args(args).output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("it is text")
}

impl Keys {
    /// Makes them as a user would.
    pub(crate) fn make(folder: PathBuf, cluster: &str, nodes: u16) -> Keys {
        let keys = Keys(folder);
        keys.cert(&["ca", "--cluster", cluster]);
        (1..=nodes).for_each(|id| keys.cert(&["node", &id.to_string(), "--host", "127.0.0.1"]));
        loggos_security::write_file(&keys.0, "root.token", &run(&["token", "generate"]), 0o600)
            .expect("it is ours");
        keys
    }

    /// Runs `loggos cert` in its folder.
    pub(crate) fn cert(&self, args: &[&str]) {
        run(&[&["cert"], args, &["--dir", self.0.to_str().expect("a plain path")]].concat());
    }

    pub(crate) fn file(&self, name: &str) -> String {
        self.0.join(name).to_str().expect("a plain path").to_owned()
    }

    pub(crate) fn root(&self) -> Secret {
        Secret::new(&std::fs::read_to_string(self.file("root.token")).expect("it is there"))
            .expect("a secret")
    }

    /// Those of `serve` for TLS.
    pub(crate) fn tls_flags(&self, id: u16) -> Vec<String> {
        let files = [
            ("ca", "ca.pem"),
            ("cert", &format!("node-{id}.pem")),
            ("key", &format!("node-{id}.key")),
        ];
        files.map(|(flag, name)| format!("--tls-{flag}={}", self.file(name))).to_vec()
    }

    /// With the certificate in `NAME.pem`, and no token.
    pub(crate) fn options_of_certificate(&self, name: &str) -> ClientOptions {
        let [own, key] = ["pem", "key"].map(|kind| self.file(&format!("{name}.{kind}")).into());
        let files = TlsFiles { ca: self.file("ca.pem").into(), own: Some((own, key)) };
        let tls = Tls::of_cluster(Certificates::load(&files).expect("they are there"), CLUSTER);
        ClientOptions { transport: Arc::new(tls), ..ClientOptions::default() }
    }

    /// With TLS and the root token.
    pub(crate) fn options(&self) -> ClientOptions {
        let files = TlsFiles { ca: self.file("ca.pem").into(), own: None };
        let tls = Tls::of_cluster(Certificates::load(&files).expect("they are there"), CLUSTER);
        ClientOptions {
            transport: Arc::new(tls),
            token: Some(self.root()),
            ..ClientOptions::default()
        }
    }
}

/// What the nodes, commands and clients that this thread starts from now on have. None: nothing.
pub(crate) fn choose(keys: Option<&Keys>) {
    KEYS.set(keys.cloned());
}

/// Deletes one node's certificate and issues another's, except for those that all tests share.
pub(super) fn replace_certificate(old: u16, new: u16) {
    let Some(keys) = KEYS.with_borrow(Clone::clone) else { return };
    if old > NODES_MAX {
        for kind in ["pem", "key"] {
            std::fs::remove_file(keys.file(&format!("node-{old}.{kind}"))).expect("it was issued");
        }
    }
    if new > NODES_MAX {
        keys.cert(&["node", &new.to_string(), "--host", "127.0.0.1"]);
    }
}

/// Makes work for another thread use the keys of this one.
pub(crate) fn inherit<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let keys = KEYS.with_borrow(Clone::clone);
    move || {
        KEYS.set(keys);
        work()
    }
}

/// Starts a thread that uses the keys of this one.
pub(crate) fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    std::thread::spawn(inherit(work))
}

/// The epoch of a new cluster. Recording that tokens are required takes one.
pub(crate) fn first_epoch() -> u32 {
    KEYS.with_borrow(|keys| keys.is_some().into())
}

/// In place of the default options of a client.
pub(crate) fn options() -> ClientOptions {
    KEYS.with_borrow(|keys| keys.as_ref().map(Keys::options).unwrap_or_default())
}

/// The environment of a command that is a client.
pub(crate) fn variables() -> Vec<(&'static str, OsString)> {
    let files = [("LOGGOS_TLS_CA", "ca.pem"), ("LOGGOS_TOKEN_FILE", "root.token")];
    let of = |keys: &Keys| files.map(|(name, file)| (name, keys.file(file).into()));
    KEYS.with_borrow(|keys| keys.iter().flat_map(of).collect())
}

/// The flags of `serve` for a node.
pub(crate) fn node_flags(id: u16) -> Vec<String> {
    let root = |keys: &Keys| format!("--root-token-file={}", keys.file("root.token"));
    KEYS.with_borrow(|keys| {
        keys.iter().flat_map(|keys| [keys.tls_flags(id), vec![root(keys)]].concat()).collect()
    })
}
