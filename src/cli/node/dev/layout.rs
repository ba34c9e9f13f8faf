//! The size and ports of a development cluster, which its directory remembers between starts.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::path::Path;

use loggos_base::limits::MEMBERS_MAX;
use serde::{Deserialize, Serialize};

use crate::cli::args::DevArgs;
use crate::cli::error::CliError;

const FILE: &str = "dev.toml";
const NEW_FILE: &str = "dev.toml.new";

/// The ports are those of the first node. Each further node takes the next one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Layout {
    pub nodes: u16,
    pub port: u16,
    pub http_port: u16,
    pub etcd_port: u16,
    /// Once this is set, a missing node directory is an error instead of a fresh start.
    pub is_founded: bool,
}

impl Layout {
    /// Combines the flags with the layout of the previous start, if there was one.
    pub(super) fn load(args: &DevArgs) -> Result<Layout, CliError> {
        let layout = read(&args.data)?.unwrap_or(Layout {
            nodes: args.nodes.unwrap_or(3),
            port: args.port.unwrap_or(7400),
            http_port: 7480,
            etcd_port: 2379,
            is_founded: false,
        });
        for (flag, given, saved) in
            [("--nodes", args.nodes, layout.nodes), ("--port", args.port, layout.port)]
        {
            if given.is_some_and(|given| given != saved) {
                let why = format!(
                    "this cluster was created with {flag} {saved}; omit it, or use another --data"
                );
                return Err(CliError::file(&args.data, why));
            }
        }
        Ok(Layout {
            http_port: args.http_port.unwrap_or(layout.http_port),
            etcd_port: args.etcd_port.unwrap_or(layout.etcd_port),
            ..layout
        })
    }

    /// Replaces the file atomically and durably.
    pub(super) fn save(&self, data: &Path) -> Result<(), CliError> {
        let (text, new) = (toml::to_string(self).map_err(CliError::failed)?, data.join(NEW_FILE));
        let write = || -> io::Result<()> {
            fs::write(&new, text)?;
            File::open(&new)?.sync_all()?;
            fs::rename(&new, data.join(FILE))?;
            File::open(data)?.sync_all()
        };
        write().map_err(|error| CliError::file(data, error))
    }

    /// The addresses of all nodes for one API.
    pub(super) fn addresses(&self, first_port: u16) -> Vec<String> {
        let ports = (u32::from(first_port)..).take(self.nodes.into());
        ports.map(|port| format!("127.0.0.1:{port}")).collect()
    }

    /// Fails if a port is in use, or if the ranges overlap.
    pub(super) fn check_ports(&self, kafka: &[String]) -> Result<(), CliError> {
        let mut held = Vec::new();
        for (flag, addresses) in [
            ("--port", self.addresses(self.port)),
            ("--http-port", self.addresses(self.http_port)),
            ("--etcd-port", self.addresses(self.etcd_port)),
            ("--kafka", kafka.to_vec()),
        ] {
            for address in addresses {
                held.push(TcpListener::bind(&address).map_err(|error| {
                    CliError::usage(format!(
                        "cannot listen on {address}: {error}; is the cluster already running? \
                         {flag} needs one free port for each node"
                    ))
                })?);
            }
        }
        Ok(())
    }
}

fn read(data: &Path) -> Result<Option<Layout>, CliError> {
    let path = data.join(FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return require_empty(data).map(|()| None);
        }
        Err(error) => return Err(CliError::file(&path, error)),
    };
    let layout: Layout =
        toml::from_str(&text).map_err(|error| CliError::file(&path, error.message()))?;
    if !(1..=MEMBERS_MAX).contains(&layout.nodes.into()) {
        return Err(CliError::file(&path, format!("nodes must be 1 to {MEMBERS_MAX}")));
    }
    Ok(Some(layout))
}

fn require_empty(data: &Path) -> Result<(), CliError> {
    let mut names = fs::read_dir(data).into_iter().flatten().flatten().map(|file| file.file_name());
    if names.all(|name| name == "LOCK" || name == "lost+found" || name == NEW_FILE) {
        return Ok(());
    }
    Err(CliError::file(data, "not empty, and not created by `loggos dev`; use another --data"))
}
