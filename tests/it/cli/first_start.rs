//! `loggos dev`, and a `loggos serve` that formats its directory and founds the cluster.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{
    Cluster, assert_refused, free_address, free_ports, http, loggos, read_all, scratch_dir, secure,
    wait_for,
};

struct Dev(Child);

impl Dev {
    fn start(mut command: Command) -> Dev {
        let mut dev = Dev(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(dev.0.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("Ctrl-C")), "it never became ready");
        dev
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn dev(data: &Path, nodes: u16, ports: &[u16]) -> Command {
    let mut command = loggos();
    command.args(["dev", "--no-kafka", "--nodes", &nodes.to_string(), "--data"]).arg(data);
    let flags = ["--port", "--http-port", "--etcd-port"].iter().zip(ports);
    command.args(flags.map(|(flag, port)| format!("{flag}={port}")));
    command
}

#[test]
fn dev_keeps_its_data_and_never_replaces_it() {
    secure::choose(None);
    let (folder, ports) = (scratch_dir(), free_ports(3));
    let (data, target) = (folder.path().join("my data"), format!("127.0.0.1:{}", ports[0]));
    let record = folder.path().join("record");
    fs::write(&record, "kept").unwrap();
    let running = Dev::start(dev(&data, 1, &ports));
    let mut append = loggos();
    append.env("LOGGOS_TARGET", &target).args(["append", "--file"]).arg(&record);
    assert_eq!(append.output().unwrap().stdout, b"0\n");
    assert_refused(&dev(&data, 1, &ports).output().unwrap(), 2, &["already running"]);

    let pid = || fs::read_to_string(data.join("node1.pid")).ok()?.trim().parse::<i32>().ok();
    let killed = pid().unwrap();
    kill_process(Pid::from_raw(killed).unwrap(), Signal::KILL).unwrap();
    wait_for("the node's restart", || pid().filter(|pid| *pid != killed));
    http::wait_until_ready(&format!("127.0.0.1:{}", ports[1]));

    let is_closed = |port: &u16| TcpStream::connect(("127.0.0.1", *port)).is_err();
    let wait_until_gone = || wait_for("free ports", || ports.iter().all(is_closed).then_some(()));
    drop(running);
    wait_until_gone();
    assert_refused(&dev(&data, 3, &ports).output().unwrap(), 2, &["created with --nodes 1"]);
    let running = Dev::start(dev(&data, 1, &ports));
    assert_eq!(read_all(&target), [b"kept"]);

    drop(running);
    wait_until_gone();
    fs::rename(data.join("node1"), folder.path().join("moved")).unwrap();
    assert_refused(&dev(&data, 1, &ports).output().unwrap(), 2, &["node1", "missing"]);
}

#[test]
fn dev_creates_nothing_when_it_refuses() {
    let (folder, ports) = (scratch_dir(), free_ports(3));
    fs::write(folder.path().join("notes"), "").unwrap();
    assert_refused(&dev(folder.path(), 1, &ports).output().unwrap(), 2, &["not empty"]);
    let _taken = TcpListener::bind(("127.0.0.1", ports[2])).unwrap();
    let output = dev(&folder.path().join("new"), 1, &ports).output().unwrap();
    assert_refused(&output, 2, &["--etcd-port", &ports[2].to_string()]);
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
}

#[test]
fn serve_founds_once_and_not_again_after_losing_every_disk() {
    let (mut cluster, folder) = (Cluster::blank(3), scratch_dir());
    let permission = folder.path().join("init");
    let members = cluster.nodes.iter().map(|node| format!("{}={}", node.id, node.address));
    let members = format!("--format-members={}", members.collect::<Vec<_>>().join(","));
    let init = format!("--init-file={}", permission.display());
    let restart = |cluster: &mut Cluster, wipe: bool| {
        for index in 0..3 {
            if cluster.nodes[index].is_running() {
                cluster.kill_node(index);
            }
        }
        for index in 0..3 {
            // A node may have been killed before it created its directory.
            if wipe && cluster.nodes[index].data.exists() {
                fs::remove_dir_all(&cluster.nodes[index].data).unwrap();
            }
            let node = format!("--format-node={}", index + 1);
            let flags = [&init, "--format-cluster=test", &members, &node];
            cluster.start_node_with(index, &flags[index.min(1)..]);
        }
    };

    fs::write(&permission, "important").unwrap();
    restart(&mut cluster, true);
    assert_eq!(cluster.nodes[0].wait().code(), Some(2));
    assert_eq!(fs::read(&permission).unwrap(), b"important");

    fs::write(&permission, "").unwrap();
    restart(&mut cluster, true);
    cluster.wait_for_leader();
    cluster.client().append(&["kept"]).unwrap();
    assert!(!permission.exists());

    restart(&mut cluster, false);
    cluster.wait_for_leader();
    assert_eq!(cluster.command("read").unwrap().trim(), "kept");

    restart(&mut cluster, true);
    for node in &cluster.nodes {
        wait_for("a blank node", || node.status());
    }
    // A node with the permission would try once a second.
    std::thread::sleep(std::time::Duration::from_secs(3));
    for node in &cluster.nodes {
        assert_eq!(wait_for("the status", || node.status()).cluster_id, None);
    }
}

#[test]
fn a_gateway_serves_as_soon_as_init_returns() {
    secure::choose(None);
    let (mut cluster, gateway) = (Cluster::blank(1), free_address());
    cluster.start_node_with(0, &["--http", &gateway]);
    wait_for("the gateway", || TcpStream::connect(&gateway).ok());
    let logs = || http::get(&gateway, "/api/v1/logs");
    wait_for("a refusal", || (logs().json()["error"]["code"] == "not_founded").then_some(()));
    cluster.found();
    logs().ok();
}
