//! `loggos kv export`: copies the keys of one revision and their leases to a file or to etcd.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use loggos_client::kv::{DEFAULT_SPACE, KeySpace, KeyValue, LeaseId};
use loggos_gateway::RemoteEtcd;
use loggos_gateway::key_export::{Encoder, Entry, Source};

use super::etcd;
use crate::cli::args::ExportArgs;
use crate::cli::client::confirm;
use crate::cli::error::CliError;
use crate::cli::output::Output;

pub(super) async fn run(
    args: &ExportArgs,
    space: &KeySpace,
    output: &mut Output,
) -> Result<(), CliError> {
    let mut source = Source::open(space).await?;
    if source.revision.0 <= 1 && source.leases.is_empty() && space.name() != DEFAULT_SPACE {
        return Err(CliError::failed(format!(
            "the key space {:?} has never had a key",
            space.name()
        )));
    }
    if let Some(endpoints) = &args.to_etcd {
        let loss = "etcd gives the keys new revisions, so fencing tokens start over";
        confirm::require(loss, "--without-revisions", args.without_revisions)?;
        to_etcd(&mut source, etcd::connect(endpoints, &args.etcd, args.at.target.timeout).await?)
            .await?;
    } else if let Some(file) = args.file.as_deref().filter(|file| *file != Path::new("-")) {
        to_file(&mut source, file).await?;
    } else {
        return encode(&mut source, |line| output.write(&line)).await;
    }
    output.set_effect("the keys were exported".to_owned());
    output.line(&source.keys_read.to_string())
}

async fn encode(
    source: &mut Source,
    mut write: impl FnMut(Vec<u8>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut encoder = Encoder::default();
    write(encoder.begin(source, false))?;
    while let Some(page) = source.next_page().await? {
        page.into_iter().try_for_each(|kv| write(encoder.entry(Entry::Key(kv))))?;
    }
    write(encoder.end())
}

/// The file appears only when it is complete, and only its owner can read it.
async fn to_file(source: &mut Source, file: &Path) -> Result<(), CliError> {
    let cannot = |error: io::Error| CliError::failed(format!("{}: {error}", file.display()));
    if file.symlink_metadata().is_ok() {
        let name = file.display();
        return Err(CliError::usage(format!(
            "{name} exists already: remove it or choose another name"
        )));
    }
    let folder = Path::new(".").join(file.parent().unwrap_or(file));
    let temporary = tempfile::NamedTempFile::new_in(&folder).map_err(cannot)?;
    let mut writer = BufWriter::new(temporary.as_file());
    encode(source, |line| writer.write_all(&line).map_err(cannot)).await?;
    writer.into_inner().map_err(|of| cannot(of.into()))?.sync_all().map_err(cannot)?;
    temporary.persist_noclobber(file).map_err(|of| cannot(of.error))?;
    std::fs::File::open(folder).and_then(|folder| folder.sync_all()).map_err(cannot)
}

async fn to_etcd(source: &mut Source, mut etcd: RemoteEtcd) -> Result<(), CliError> {
    if let (_, keys @ 1..) = etcd.status().await.map_err(etcd::failed)? {
        return Err(CliError::failed(format!("etcd must be empty, but its key count is {keys}")));
    }
    let copy = async {
        // Leases start to expire when they are granted, so their keys come last.
        let mut leased: BTreeMap<LeaseId, Vec<KeyValue>> = BTreeMap::new();
        while let Some(mut page) = source.next_page().await? {
            for kv in page.extract_if(.., |kv| kv.lease != LeaseId::NONE) {
                leased.entry(kv.lease).or_default().push(kv);
            }
            etcd.put_all(page).await?;
        }
        for (id, ttl_s) in &source.leases {
            etcd.grant(*id, *ttl_s).await?;
            etcd.put_all(leased.remove(id).unwrap_or_default()).await?;
        }
        Ok::<_, loggos_gateway::RemoteError>(())
    };
    copy.await.map_err(|error| CliError::unknown(format!("{error}; etcd may have some keys now")))
}
