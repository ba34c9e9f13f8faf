//! ZooKeeper from Debian's jars: how a server is started, and its client, `zookeeper-client`.

use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zookeeper_client::{Acls, Client, CreateMode};

use super::batched::PutMany;
use super::drive::{KEYS, Target, path};
use super::server::{self, About, Server, write_script};

/// For a four-letter word and its answer.
const WORD_TIMEOUT: Duration = Duration::from_secs(2);
const SESSION_TIMEOUT: Duration = Duration::from_secs(20);
/// Its manifest names the other jars that it needs.
const JAR: &str = "/usr/share/java/zookeeper.jar";
/// Says what goes wrong, where it is installed; ZooKeeper runs without it, silently.
const LOGGER_JAR: &str = "/usr/share/java/slf4j-simple.jar";
/// Without the counters that a JVM keeps in /tmp, outside the folder of this tool.
const JAVA: &str = "java -XX:-UsePerfData";
const MAIN: &str = "org.apache.zookeeper.server.quorum.QuorumPeerMain";

pub fn about() -> About {
    About {
        durability: "fsync",
        settings: format!(
            "forceSync=yes (the default: transactions are flushed before they are acknowledged); \
             tickTime=2000, initLimit=10, syncLimit=5, snapshots and globalOutstandingLimit (1000) \
             as by default, JVM flags as by default; set_data on {KEYS} nodes, pipelined, each \
             connection to the leader"
        ),
        package: "zookeeper",
        probe: format!("{JAVA} -cp {JAR} org.apache.zookeeper.version.VersionInfoMain"),
    }
}

/// Shell that becomes the server at `index`.
pub fn serve_script(index: usize, servers: &[Server]) -> String {
    let Server { host, ports: [port, ..] } = &servers[index];
    let mut config = format!(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir=./data\nclientPort={port}\n\
         clientPortAddress={host}\nforceSync=yes\nadmin.enableServer=false\n\
         4lw.commands.whitelist=srvr\nmaxClientCnxns=0\n"
    );
    for (id, server) in (1..).zip(servers) {
        config.push_str(&format!("server.{id}={}:{}\n", server.for_members(), server.ports[2]));
    }
    format!(
        "mkdir data && echo {} >data/myid && {} && exec {JAVA} -cp {JAR}:{LOGGER_JAR} \
         -Dorg.slf4j.simpleLogger.defaultLogLevel=warn {MAIN} ./zoo.cfg",
        index + 1,
        write_script("zoo.cfg", &config)
    )
}

impl server::Client for ZooKeeperConnection {
    async fn find_leader(addresses: &[String]) -> Result<String, String> {
        let mut leader = None;
        for address in addresses {
            let answer = timeout(WORD_TIMEOUT, four_letter_word(address, "srvr"))
                .await
                .map_err(|_| format!("{address} does not answer"))?
                .map_err(|error| format!("{address}: {error}"))?;
            match mode(&answer) {
                Some("leader" | "standalone") => leader = Some(address.clone()),
                Some("follower") => {}
                _ => return Err(format!("{address} does not serve: {}", answer.trim())),
            }
        }
        let leader = leader.ok_or("there is no leader")?;
        create_nodes(&Self::connect(&leader).await?.client).await?;
        Ok(leader)
    }

    async fn connect(address: &str) -> Result<ZooKeeperConnection, String> {
        let connector = Client::connector().with_session_timeout(SESSION_TIMEOUT);
        let client = connector.connect(address).await.map_err(|error| error.to_string())?;
        Ok(ZooKeeperConnection { client })
    }
}

async fn four_letter_word(address: &str, word: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(word.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// A server's role, from its answer to `srvr`.
fn mode(answer: &str) -> Option<&str> {
    answer.lines().find_map(|line| line.strip_prefix("Mode:")).map(str::trim)
}

/// Makes the nodes that the load writes to, unless an earlier load has.
async fn create_nodes(client: &Client) -> Result<(), String> {
    if matches!(client.check_stat(&path(KEYS - 1)).await, Ok(Some(_))) {
        return Ok(());
    }
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    let paths: Vec<String> =
        ["/figures".to_owned()].into_iter().chain((0..KEYS).map(path)).collect();
    // All are sent, then all are waited for.
    let sent: Vec<_> = paths.iter().map(|path| client.create(path, &[], &options)).collect();
    for created in sent {
        match created.await {
            Ok(_) | Err(zookeeper_client::Error::NodeExists) => {}
            Err(error) => return Err(format!("creating nodes: {error}")),
        }
    }
    Ok(())
}

/// One session over one connection.
#[derive(Clone)]
pub struct ZooKeeperConnection {
    client: Client,
}

impl Target for ZooKeeperConnection {
    async fn put(&self, key: usize, value: Bytes) -> Result<(), String> {
        let set = self.client.set_data(&path(key), &value, None);
        set.await.map(|_| ()).map_err(|error| error.to_string())
    }
}

impl PutMany for ZooKeeperConnection {
    async fn put_many(&self, pairs: Vec<(usize, Bytes)>) -> Result<(), String> {
        let mut writer = self.client.new_multi_writer();
        for (key, value) in pairs {
            writer.add_set_data(&path(key), &value, None).map_err(|error| error.to_string())?;
        }
        writer.commit().await.map(|_| ()).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_to_srvr_tells_the_mode() {
        let answer = "Zookeeper version: 3.8.0-9aa1e2, built on 2024\nLatency min/avg/max: 0/0/0\n\
                      Mode: leader\nNode count: 5\n";
        assert_eq!(mode(answer), Some("leader"));
        let starting = "This ZooKeeper instance is not currently serving requests\n";
        assert_eq!(mode(starting), None);
    }
}
