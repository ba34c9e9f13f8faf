//! etcd: how a member is started, and its client, `etcd-client`.

use bytes::Bytes;
use etcd_client::{Client, KvClient, Txn, TxnOp};

use super::batched::PutMany;
use super::drive::{KEYS, Target, path};
use super::server::{self, About, Server};
use crate::local::etcd::find_leader;
use crate::os::shell::quoted;

/// Above the default of 2 GB, so that a long run does not end at it.
const QUOTA_BYTES: u64 = 8 << 30;

pub fn about() -> About {
    About {
        durability: "fsync",
        settings: format!(
            "by default each batch of the Raft log is flushed (fdatasync) before it is \
             acknowledged; defaults but for --quota-backend-bytes {QUOTA_BYTES}; puts to {KEYS} \
             keys, each connection to the leader"
        ),
        package: "etcd-server",
        probe: "etcd --version".to_owned(),
    }
}

/// Shell that becomes the member at `index`.
pub fn serve_script(index: usize, servers: &[Server]) -> String {
    let member = |(id, server): (u32, &Server)| format!("n{id}=http://{}", server.for_members());
    let members = quoted(&(1..).zip(servers).map(member).collect::<Vec<_>>().join(","));
    let (id, Server { host, ports: [client, peer, _] }) = (index + 1, &servers[index]);
    let (host, advertised) = (quoted(host), quoted(&servers[index].for_members()));
    // etcd listens on addresses only, not on names.
    format!(
        "url=http://$(getent ahosts {host} | sed 's/ .*//;s/.*:.*/[&]/;q') && \
         exec etcd --name n{id} --data-dir data --listen-client-urls \"$url:{client}\" \
         --advertise-client-urls \"$url:{client}\" --listen-peer-urls \"$url:{peer}\" \
         --initial-advertise-peer-urls http://{advertised} --initial-cluster {members} \
         --initial-cluster-token figures --initial-cluster-state new \
         --quota-backend-bytes {QUOTA_BYTES} --logger zap --log-level warn"
    )
}

impl server::Client for EtcdConnection {
    async fn find_leader(urls: &[String]) -> Result<String, String> {
        find_leader(urls).await
    }

    async fn connect(address: &str) -> Result<EtcdConnection, String> {
        let client = Client::connect([address], None).await.map_err(|error| error.to_string())?;
        Ok(EtcdConnection { kv: client.kv_client() })
    }
}

#[derive(Clone)]
pub struct EtcdConnection {
    kv: KvClient,
}

impl Target for EtcdConnection {
    async fn put(&self, key: usize, value: Bytes) -> Result<(), String> {
        let mut kv = self.kv.clone();
        kv.put(path(key), value, None).await.map(|_| ()).map_err(|error| error.to_string())
    }
}

impl PutMany for EtcdConnection {
    async fn put_many(&self, pairs: Vec<(usize, Bytes)>) -> Result<(), String> {
        let puts = pairs.into_iter().map(|(key, value)| TxnOp::put(path(key), value, None));
        let txn = Txn::new().and_then(Vec::from_iter(puts));
        self.kv.clone().txn(txn).await.map(|_| ()).map_err(|error| error.to_string())
    }
}
