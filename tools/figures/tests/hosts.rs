//! Tests `figures hosts` end to end. The hosts are local network namespaces, each with an `sshd`.
//! Needs root, iproute2 and openssh-server; without them the test is skipped with a message, unless
//! `FIGURES_HOSTS_REQUIRED` is set.
//!
//! With `FIGURES_HOSTS_WHOLE` there is a cluster of five too, and the other systems run, which must
//! be installed.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

/// The longest that a host may take to clean up by itself when nobody reaches it any more.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// The binary that `FIGURES_TEST_LOGGOS` names, or else a debug build.
fn loggos() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::env::var_os("FIGURES_TEST_LOGGOS").map_or_else(
        || {
            assert!(
                Command::new("cargo").arg("build").current_dir(&root).status().unwrap().success()
            );
            root.join("target/debug/loggos")
        },
        PathBuf::from,
    )
}

fn is_whole() -> bool {
    std::env::var_os("FIGURES_HOSTS_WHOLE").is_some()
}

fn run(program: &str, arguments: &[&str]) -> Output {
    let output = Command::new(program).args(arguments).output();
    output.unwrap_or_else(|error| panic!("{program}: {error}"))
}

fn must(program: &str, arguments: &[&str]) -> String {
    let output = run(program, arguments);
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The namespaces, and what runs in them; all of it is removed in the end.
struct Network {
    folder: tempfile::TempDir,
    /// Names of devices are short, and another test may run beside this one.
    prefix: String,
    servers: Vec<Child>,
}

impl Network {
    /// So many hosts, for the test of that number.
    fn new(count: usize, test: u32) -> Network {
        let number = std::process::id() % 3_000 * 3 + test;
        let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target");
        fs::create_dir_all(&target).unwrap();
        let folder = tempfile::tempdir_in(target.canonicalize().unwrap()).unwrap();
        let mut network = Network { folder, prefix: format!("fg{number}"), servers: Vec::new() };
        let subnet = format!("10.{}.{}", 100 + number / 100, number % 100);
        let bridge = network.name(0);
        must("ip", &["link", "add", &bridge, "type", "bridge"]);
        must("ip", &["addr", "add", &format!("{subnet}.254/24"), "dev", &bridge]);
        must("ip", &["link", "set", &bridge, "up"]);
        let path = |name: &str| network.folder.path().join(name).display().to_string();
        let (key, host_key, config) = (path("key"), path("host_key"), path("ssh_config"));
        for file in [&key, &host_key] {
            must("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", file]);
        }
        fs::create_dir_all("/run/sshd").unwrap();
        fs::create_dir(path("remote")).unwrap();
        let mut hosts = format!(
            "User root\nIdentityFile {key}\nStrictHostKeyChecking no\nLogLevel ERROR\n\
             UserKnownHostsFile /dev/null\n"
        );
        let (server, commands) = (path("sshd_config"), path("commands"));
        let (bin, search) = (path("bin"), std::env::var("PATH").unwrap());
        fs::create_dir(&bin).unwrap();
        // Both programs record the arguments that they get on a host.
        for (name, real) in [("sh", "/bin/sh".into()), ("loggos", loggos())] {
            let record = format!("[ -z \"$SSH_CONNECTION\" ] || printf %s \"$*\" >{commands}/$$");
            let script = format!("#!/bin/sh\n{record}\nexec '{}' \"$@\"\n", real.display());
            fs::write(format!("{bin}/{name}"), script).unwrap();
            must("chmod", &["+x", &format!("{bin}/{name}")]);
        }
        // Another home: root's own start-up files may take longer than the commands.
        let settings = format!(
            "HostKey {host_key}\nAuthorizedKeysFile {key}.pub\nPidFile none\nStrictModes no\n\
             UsePAM no\nPermitRootLogin yes\nSetEnv HOME={commands} PATH={bin}:{search}\n"
        );
        fs::create_dir(commands).unwrap();
        fs::write(&server, settings).unwrap();
        for host in 1..=count {
            let (name, address) = (network.name(host), format!("{subnet}.{host}"));
            must("ip", &["netns", "add", &name]);
            let peer = ["type", "veth", "peer", "name", "eth0", "netns", &name];
            must("ip", &[&["link", "add", &name][..], &peer].concat());
            must("ip", &["link", "set", &name, "master", &bridge, "up"]);
            must("ip", &["-n", &name, "addr", "add", &format!("{address}/24"), "dev", "eth0"]);
            must("ip", &["-n", &name, "link", "set", "eth0", "up"]);
            must("ip", &["-n", &name, "link", "set", "lo", "up"]);
            let sshd = ["netns", "exec", &name, "/usr/sbin/sshd", "-D", "-f", &server];
            network.servers.push(Command::new("ip").args(sshd).spawn().unwrap());
            hosts.push_str(&format!("Host h{host}\n  HostName {address}\n"));
        }
        fs::write(config, hosts).unwrap();
        network
    }

    fn name(&self, host: usize) -> String {
        format!("{}h{host}", self.prefix)
    }

    fn set_link(&self, host: usize, state: &str) {
        must("ip", &["link", "set", &self.name(host), state]);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// What the tool has left on the hosts, which share a disk here.
    fn left(&self) -> usize {
        fs::read_dir(self.path("remote")).unwrap().count()
    }

    /// The one folder of results.
    fn results(&self) -> PathBuf {
        let all = fs::read_dir(self.path("results")).unwrap().map(|entry| entry.unwrap().path());
        let folders: Vec<PathBuf> = all.filter(|path| path.is_dir()).collect();
        let [dir] = &folders[..] else { panic!("one run, one folder: {folders:?}") };
        dir.clone()
    }

    /// What became of the operations of a run.
    fn appends(&self, run: &str) -> serde_json::Value {
        let raw = fs::read(self.results().join(format!("raw/{run}-r1.json"))).unwrap();
        serde_json::from_slice::<serde_json::Value>(&raw).unwrap()["report"]["appends"].take()
    }

    /// `--dry-run` names every command that a host was given.
    fn assert_rehearsed(&self, flags: &[&str]) {
        let printed = self.figures(flags).arg("--dry-run").stdout(Stdio::piped()).output().unwrap();
        let unquoted = |text: &str| text.replace(['\'', '\\'], "");
        let text = unquoted(&String::from_utf8(printed.stdout).unwrap());
        let files: Vec<_> = fs::read_dir(self.path("commands")).unwrap().collect();
        assert!(!files.is_empty());
        for file in files {
            let command = fs::read_to_string(file.unwrap().path()).unwrap();
            // The supervisor adds its process id, and the undo script has the session's path.
            let fixed = command.split(" --exit-with-parent").next().unwrap();
            let fixed = if fixed.ends_with("/undo") { "/undo" } else { fixed };
            assert!(text.contains(&unquoted(fixed)), "--dry-run does not name {command}");
        }
    }

    fn figures(&self, flags: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_figures"));
        command.args(["hosts", "--quick"]);
        command.arg("--loggos").arg(self.path("bin/loggos"));
        command.arg("--ssh-config").arg(self.path("ssh_config"));
        command.arg("--remote-data").arg(self.path("remote"));
        command.arg("--out").arg(self.path("results")).args(flags);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }

    /// Starts the tool, does something once it has said `word`, and waits for its end.
    fn disturb(&self, flags: &[&str], word: &str, act: impl FnOnce(u32)) -> (ExitStatus, String) {
        let mut child = self.figures(flags).spawn().unwrap();
        let (mut said, mut act) = (String::new(), Some(act));
        for line in BufReader::new(child.stderr.take().unwrap()).lines() {
            let line = line.unwrap();
            eprintln!("{line}");
            if line.contains(word)
                && let Some(act) = act.take()
            {
                act(child.id());
            }
            said.push_str(&line);
            said.push('\n');
        }
        assert!(act.is_none(), "it never said {word:?}");
        (child.wait().unwrap(), said)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for server in &mut self.servers {
            // `ip` has become the server: it is ended by its own number.
            let ended = server.kill().and_then(|()| server.wait());
            ended.expect("the server is this process's own");
        }
        for host in 1..=self.servers.len() {
            run("ip", &["netns", "del", &self.name(host)]);
        }
        run("ip", &["link", "del", &self.name(0)]);
    }
}

fn is_possible() -> bool {
    let is_root = must("id", &["-u"]).trim() == "0";
    let has_server = Path::new("/usr/sbin/sshd").exists();
    let has_namespaces = Command::new("ip").arg("-V").output().is_ok();
    let is_possible = is_root && has_server && has_namespaces;
    let is_required = std::env::var_os("FIGURES_HOSTS_REQUIRED").is_some();
    assert!(is_possible || !is_required, "this needs root, openssh-server and iproute2");
    if !is_possible {
        eprintln!("passed over: this needs root, openssh-server and iproute2");
    }
    is_possible
}

/// How many hosts the test needs, and its flags. A member makes a part of the load.
fn hosts_and_flags() -> (usize, Vec<&'static str>) {
    let short = "--hosts h1,h2,h3 --load-hosts h4,h3 --sizes 1,3 --only n1-b256-d1,n3-b256-d256";
    let whole = "--hosts h1,h2,h3,h4,h5 --load-hosts h6,h5 --sizes 1,3,5 \
                 --only n1-b256-d1,n3-b256-d256,n5-b256-d256";
    let (count, flags) = if is_whole() { (6, whole) } else { (4, short) };
    (count, flags.split(' ').chain(["--kills", "1"]).collect())
}

/// A host is lost in the middle, the user interrupts the next try, and the third one finishes what
/// the first has begun. Nothing is left on any host.
#[test]
fn lost_host_and_interruption_leave_nothing_behind() {
    if !is_possible() {
        return;
    }
    let (count, flags) = hosts_and_flags();
    let network = Network::new(count, 0);
    // The first run is of one node; the others need the host that is lost.
    let (status, said) = network.disturb(&flags, "n1-b256-d1 ", |_| network.set_link(2, "down"));
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(["h2", "--ssh-config", "--resume"].iter().all(|part| said.contains(part)), "{said}");
    let since = Instant::now();
    while network.left() > 0 {
        assert!(since.elapsed() < SILENCE_MAX, "the lost host cleans up by itself");
        std::thread::sleep(Duration::from_millis(100));
    }
    network.set_link(2, "up");

    let dir = network.results();
    let first = fs::read(dir.join("raw/loggos-n1-b256-d1-r1.json")).unwrap();
    let resume = [&flags[..], &["--resume", dir.to_str().unwrap()]].concat();
    let interrupt = |process: u32| _ = must("kill", &["-INT", &process.to_string()]);
    let (status, said) = network.disturb(&resume, "h3: connecting", interrupt);
    assert_eq!((status.code(), network.left()), (Some(130), 0), "{said}");

    let (status, said) = network.disturb(&resume, "leader killed", |_| ());
    assert_eq!((status.code(), network.left()), (Some(0), 0), "{said}");
    assert_eq!(fs::read(dir.join("raw/loggos-n1-b256-d1-r1.json")).unwrap(), first, "made once");
    let page = fs::read_to_string(dir.join("report.html")).unwrap();
    assert!(page.contains("Latency by percentile"));
    let text = fs::read_to_string(dir.join("README.md")).unwrap();
    for row in ["| 1  ", "| 3  ", "| h3  ", "| load1 "] {
        assert!(text.lines().any(|line| line.starts_with(row)), "{row} is missing from\n{text}");
    }
    assert!(text.contains("run on one kernel"), "{text}");
    let history = fs::read_to_string(network.path("results/history.jsonl")).unwrap();
    assert_eq!(history.matches(r#""loggos","what":"n1-b256-d1""#).count(), 1, "{history}");
    network.assert_rehearsed(&flags);
}

/// With netem an append takes the added round trip once; without it `--rtt` is refused. Either way
/// the devices are as before, and one with rules of its own is left alone.
#[test]
fn distance_is_added_or_refused_and_taken_away() {
    if !is_possible() {
        return;
    }
    let network = Network::new(3, 1);
    let tc = |host, words: &str| {
        let name = network.name(host);
        run("tc", &["-n", &name, "qdisc"].into_iter().chain(words.split(' ')).collect::<Vec<_>>())
    };
    let flags = "--hosts h1,h2 --load-hosts h3 --sizes 2 --only n2-b256-d1 --rtt 100ms";
    let flags: Vec<&str> = flags.split(' ').collect();
    let expect = |word: &str, code: i32| {
        let rules = || [1, 2].map(|host| tc(host, "show").stdout);
        let before = rules();
        let (status, said) = network.disturb(&flags, word, |_| ());
        assert_eq!((status.code(), network.left(), rules()), (Some(code), 0, before), "{said}");
    };
    assert!(tc(1, "add dev eth0 root pfifo").status.success());
    expect("h1 does not permit --rtt", 2);
    assert!(tc(1, "del dev eth0 root").status.success());

    if tc(3, "add dev lo root netem").status.success() {
        expect("n2-b256-d1-rtt100ms", 0);
        let p50_us =
            network.appends("loggos-n2-b256-d1-rtt100ms")["latency_us"]["p50"].as_f64().unwrap();
        assert!((100e3..150e3).contains(&p50_us), "{p50_us}");
    } else {
        expect("h1 does not permit --rtt", 2);
    }
    network.assert_rehearsed(&flags);
}

#[test]
#[cfg(feature = "peers")]
fn other_systems_run_on_the_same_hosts() {
    if !is_whole() || !is_possible() {
        return eprintln!("passed over: this needs FIGURES_HOSTS_WHOLE");
    }
    let network = Network::new(3, 2);
    let peers = "etcd,zookeeper,nats,nats-sync-always";
    let flags = "--hosts h1,h2,h3 --sizes 3 --only n3-b256-d1 --kills 0 --peers";
    let flags: Vec<&str> = flags.split(' ').chain([peers]).collect();
    let (status, said) = network.disturb(&flags, "etcd ", |_| ());
    assert_eq!((status.code(), network.left()), (Some(0), 0), "{said}");
    for peer in peers.split(',') {
        let appends = network.appends(&format!("{peer}-n3-b256-d1"));
        assert!(appends["ok"].as_u64() > Some(0) && appends["failed"] == 0, "{peer}: {appends}");
    }
    network.assert_rehearsed(&flags);
}
