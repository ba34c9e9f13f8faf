//! Runs a node inside your own process. `examples/embedded.rs` is a complete program.
//!
//! The node has the defaults of `loggos serve` and uses the same data directory. Beyond loopback,
//! it needs TLS and a root token, or [`EmbeddedOptions::is_insecure`]. It has no gateways: talk to
//! it with `loggos-client`. It raises the process's limit on open files if necessary, and reports
//! no free disk space.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fmt, io};

use loggos_base::{GroupId, NodeId};
use loggos_io::tier::TierPort;
use loggos_log::DataDir;
use loggos_node::node::COMPACTION_SLACK_BYTES;
use loggos_placement::agent::AgentOptions;
use loggos_reactor::{Bind, FileBudget, Host, NodePlan, RunError, RunningNode};
use loggos_stores::tier::{Directories, TierThreads};
use loggos_sys::shared::{DirectStorage, Waker, lock_data_dir};
use loggos_sys::uring::host::require_real_disk;
use loggos_tls::TlsFiles;

use crate::cli::args::NodeSecurityArgs;
use crate::cli::exposure::InsecureArgs;
use crate::cli::node::listen::ListenAddress;
use crate::cli::node::security::NodeSecurity;
use crate::cli::node::{backend, bootstrap, format, resources};
use crate::cli::options::{
    FormatOptions, HELD_BYTES_DEFAULT, preallocate_bytes_default, segment_bytes_default,
};

/// The settings of an [`EmbeddedNode`]. The cluster, node, members and groups are used only to
/// format an empty directory.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EmbeddedOptions {
    /// The data directory, on a real disk.
    pub data: PathBuf,
    /// The name that all members share.
    pub cluster: String,
    /// This node's id among the members.
    pub node: u16,
    /// All founding members, such as `1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400`.
    pub members: String,
    /// The number of groups.
    pub groups: u16,
    /// Where to listen. The default is this member's own address.
    pub listen: Option<SocketAddr>,
    /// The budget for caches and key spaces. The default is the memory available to the process.
    pub memory_bytes: Option<u64>,
    /// How much log to preallocate while idle. The default is up to 1 GiB.
    pub preallocate_bytes: Option<u64>,
    /// Requires TLS, with this authority and this node's certificate, as `loggos setup` writes
    /// them.
    pub tls: Option<TlsFiles>,
    /// Requires access tokens, with the root tokens in this file.
    pub root_token_file: Option<PathBuf>,
    /// Allows an address beyond loopback without TLS or tokens, so that anyone on the network has
    /// full access. So does `LOGGOS_INSECURE=1` in the environment.
    pub is_insecure: bool,
    /// The absolute paths below which a tier may be. If there are none, a node on loopback accepts
    /// any directory, and any other node none.
    pub tier_dirs: Vec<PathBuf>,
    /// Accepts a data directory in a container's own layer. So does `LOGGOS_ALLOW_VOLATILE=1`.
    pub allows_volatile: bool,
}

impl EmbeddedOptions {
    /// The settings of a cluster with a single node at `address`.
    pub fn new(data: impl Into<PathBuf>, address: &str) -> EmbeddedOptions {
        EmbeddedOptions {
            data: data.into(),
            cluster: "embedded".to_owned(),
            node: 1,
            members: format!("1={address}"),
            groups: 1,
            listen: None,
            memory_bytes: None,
            preallocate_bytes: None,
            tls: None,
            root_token_file: None,
            is_insecure: false,
            tier_dirs: Vec::new(),
            allows_volatile: false,
        }
    }

    fn security(&self) -> NodeSecurityArgs {
        let (tls_cert, tls_key) = self.tls.as_ref().and_then(|files| files.own.clone()).unzip();
        NodeSecurityArgs {
            tls_ca: self.tls.as_ref().map(|files| files.ca.clone()),
            tls_cert,
            tls_key,
            root_token_file: self.root_token_file.clone(),
            insecure: InsecureArgs { insecure: self.is_insecure },
            tier_dir: self.tier_dirs.clone(),
            ..NodeSecurityArgs::default()
        }
    }

    fn format(&self) -> Result<(), RunError> {
        let options = FormatOptions {
            data: self.data.clone(),
            cluster: self.cluster.clone(),
            node: NodeId(self.node),
            members: self.members.parse().map_err(RunError::setup)?,
            groups: self.groups,
            segment_bytes: segment_bytes_default(self.groups),
            preallocate_bytes: 0,
        };
        format::make(&options.validate().map_err(RunError::setup)?, None).map_err(RunError::setup)
    }

    fn plan(&self) -> Result<NodePlan, RunError> {
        format::require_volume(&self.data, self.allows_volatile).map_err(RunError::setup)?;
        if bootstrap::is_unformatted(&self.data) {
            self.format()?;
        }
        let free_bytes = require_real_disk(&self.data).map_err(RunError::setup)?.free_bytes;
        let lock = lock_data_dir(&self.data).map_err(RunError::setup)?;
        let mut storage = DirectStorage::new(&self.data).map_err(RunError::setup)?;
        let identity = DataDir::open(&mut storage).map_err(RunError::setup)?;
        let io = backend::choose(None, |why| tracing::warn!("{why}"));
        let own = self.listen.map_or_else(|| identity.address().to_owned(), |at| at.to_string());
        let listen = ListenAddress::fixed(&own).map_err(RunError::setup)?;
        let member = (identity.cluster.as_str(), identity.node);
        let security = NodeSecurity::load(&self.security(), member, listen.exposed());
        let security = security.map_err(RunError::setup)?;
        let client = security.client_options();
        Ok(NodePlan {
            pipes: Default::default(),
            data: self.data.clone(),
            group_connections_max: FileBudget::claim(&identity, 0)?.connections_per_group(0),
            gateway_files: 0,
            tls: security.tls(GroupId(0), identity.group_count),
            identity,
            lock,
            io,
            backend: Default::default(),
            pin: Vec::new(),
            memory_bytes: self.memory_bytes,
            client_memory: loggos_reactor::client_memory(self.memory_bytes),
            preallocate_bytes: self
                .preallocate_bytes
                .unwrap_or(preallocate_bytes_default(free_bytes, 1)),
            held_bytes: HELD_BYTES_DEFAULT,
            compaction_slack_bytes: COMPACTION_SLACK_BYTES,
            access: security.access(),
            addresses: Vec::new(),
            agent: AgentOptions { client, ..AgentOptions::default() },
            resources: resources::reporter(io),
            host: Box::new(Embedder { listen, tier_directories: security.tier_directories() }),
        })
    }
}

struct Embedder {
    listen: ListenAddress,
    tier_directories: Directories,
}

impl Host for Embedder {
    fn listen(&self, _: &[(NodeId, String)], bind: &mut Bind<'_>) -> Result<SocketAddr, RunError> {
        self.listen.start(bind).map_err(RunError::setup)
    }

    fn tier_port(&self, cache_bytes: usize, waker: Waker) -> Box<dyn TierPort> {
        Box::new(TierThreads::new(cache_bytes, self.tier_directories.clone(), waker))
    }
}

/// A node that runs on threads of its own. Dropping it stops the node.
pub struct EmbeddedNode {
    running: RunningNode,
    address: SocketAddr,
}

impl EmbeddedNode {
    /// Formats the directory if it is empty, and blocks until the node serves. A new cluster must
    /// then be founded once, as with `loggos init`.
    ///
    /// # Errors
    /// When the options are invalid or would let strangers in, the directory or the port is in use,
    /// or the log is damaged.
    pub fn start(options: &EmbeddedOptions) -> io::Result<EmbeddedNode> {
        let plan = options.plan().map_err(io::Error::other)?;
        // The other groups of a new cluster open only once it is founded.
        let groups = if plan.identity.founding.is_some() { plan.identity.group_count } else { 1 };
        let (mut running, mut address) =
            (RunningNode::start(plan).map_err(io::Error::other)?, None);
        let mut serving = 0;
        loop {
            let listens = running.supervise().map_err(io::Error::other)?;
            address = address.or(listens.expect("nobody has asked it to stop"));
            serving += 1;
            if let Some(address) = address.filter(|_| serving >= groups) {
                return Ok(EmbeddedNode { running, address });
            }
        }
    }

    /// Whether the node still serves. It ends by itself if its disk fails or it is removed from the
    /// cluster, and [`EmbeddedNode::stop`] then returns the reason.
    pub fn is_running(&self) -> bool {
        self.running.is_running()
    }

    /// The address at which the node listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Transfers the node's leaderships, and blocks for up to five seconds until it has stopped.
    ///
    /// # Errors
    /// When the node had already ended with a failure, or its disk hangs.
    pub fn stop(mut self) -> io::Result<()> {
        self.shut_down().map_err(io::Error::other)
    }

    fn shut_down(&mut self) -> Result<(), RunError> {
        self.running.stopper().stop();
        while self.running.supervise()?.is_some() {}
        Ok(())
    }
}

impl Drop for EmbeddedNode {
    fn drop(&mut self) {
        if let Err(error) = self.shut_down() {
            tracing::error!(%error, "the embedded node has failed");
        }
    }
}

impl fmt::Debug for EmbeddedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmbeddedNode").field("address", &self.address).finish_non_exhaustive()
    }
}
