//! `loggos kv import`: fills a key space from etcd, from an export, or from a snapshot.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use loggos_client::kv::{
    Import, ImportError, KeySpace, KeyValue, LeaseId, Put, Rejection, Revision, Txn,
};
use loggos_gateway::key_export::{Decoder, ENDED_LEASE_TTL_S, Entry, read_line};
use loggos_gateway::{RemoteEtcd, SnapshotLine};
use loggos_protocol::kv::{KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX, VALUE_BYTES_MAX};

use super::etcd;
use crate::cli::args::{ImportArgs, now_ms};
use crate::cli::client::confirm;
use crate::cli::error::CliError;

/// The maximum keys and bytes per transaction when importing a snapshot without revisions.
const IMPORT_KEYS_MAX: usize = 256;
const IMPORT_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// Until the commit, no failure has a visible effect.
impl From<ImportError> for CliError {
    fn from(error: ImportError) -> CliError {
        let advice = match error {
            ImportError::InUse => "; choose another --space, or run `loggos kv remove-space` first",
            _ => "",
        };
        CliError::failed(format!("nothing was imported: {error}{advice}"))
    }
}

/// Returns the number of imported keys.
pub(super) async fn run(args: &ImportArgs, space: &KeySpace) -> Result<u64, CliError> {
    let mut import = space.import();
    let imported = match (&args.from_etcd, &args.file) {
        (Some(endpoints), _) => {
            let etcd = etcd::connect(endpoints, &args.etcd, args.at.target.timeout).await?;
            from_etcd(etcd, &mut import, args.allow_stale).await
        }
        (None, Some(file)) => from_file(file, space, &mut import, args).await,
        (None, None) => unreachable!("clap requires a source"),
    };
    if imported.is_err()
        && let Err(error) = import.abort().await
    {
        warning!("the partial import may use memory until the next one: {error}");
    }
    imported
}

async fn add_key(import: &mut Import, kv: KeyValue) -> Result<(), CliError> {
    if kv.key.len() > KEY_BYTES_MAX || kv.value.len() > LARGE_VALUE_BYTES_MAX {
        let (key, why) = (kv.key.slice(..kv.key.len().min(200)), Rejection::TooLarge);
        let key = key.escape_ascii();
        return Err(CliError::failed(format!("nothing was imported: key \"{key}\": {why}")));
    }
    Ok(import.add_key(kv).await?)
}

async fn commit(import: &mut Import, revision: Revision) -> Result<(), CliError> {
    let reached = match import.commit(revision).await {
        Err(ImportError::Request(error)) => return Err(error.into()),
        reached => reached?,
    };
    if reached != revision {
        note!(
            "the key space continues from revision {reached}, as it had already reached {revision}"
        );
    }
    Ok(())
}

async fn from_etcd(
    mut etcd: RemoteEtcd,
    import: &mut Import,
    may_be_stale: bool,
) -> Result<u64, CliError> {
    let (revision, count) = etcd.status().await.map_err(etcd::failed)?;
    let mut leases = BTreeSet::from([LeaseId::NONE]);
    for (id, ttl_s) in etcd.leases().await.map_err(etcd::failed)? {
        import.add_lease(id, ttl_s).await?;
        leases.insert(id);
    }
    let mut after = bytes::Bytes::new();
    loop {
        let page = etcd.keys_after(&after, revision).await.map_err(etcd::failed)?;
        let Some(last) = page.last() else { break };
        after = last.key.clone();
        for kv in page {
            if leases.insert(kv.lease) {
                import.add_lease(kv.lease, ENDED_LEASE_TTL_S).await?;
            }
            add_key(import, kv).await?;
        }
    }
    let (latest, _) = etcd.status().await.map_err(etcd::failed)?;
    if latest == revision {
        return commit(import, revision).await.map(|()| count);
    }
    if !may_be_stale {
        return Err(CliError::failed(format!(
            "nothing was imported: etcd changed during the import; stop its clients, or add \
             --allow-stale to copy revision {revision} without the later changes"
        )));
    }
    commit(import, unused_revision(latest)).await.map(|()| count)
}

/// A revision that the source has not reached, although it went on after `seen`. Continuing from
/// there repeats no fencing token, and makes watches fail instead of resuming among other events.
fn unused_revision(seen: Revision) -> Revision {
    Revision(now_ms() * 1000).max(seen.next())
}

async fn from_file(
    file: &Path,
    space: &KeySpace,
    import: &mut Import,
    args: &ImportArgs,
) -> Result<u64, CliError> {
    let name = file.display();
    let bad = |why: String| CliError::usage(format!("{name}: {why}"));
    let mut input: Box<dyn BufRead> = if file == Path::new("-") && !file.exists() {
        Box::new(io::stdin().lock())
    } else {
        Box::new(BufReader::new(File::open(file).map_err(|error| bad(error.to_string()))?))
    };
    let first_line = read_line(&mut input).map_err(bad)?;
    let Some(mut decoder) = Decoder::begin(&first_line).map_err(bad)? else {
        let puts = SnapshotLine::read_all(first_line.chain(input));
        let puts = puts.map_err(|error| bad(error.to_string()))?.ok_or_else(|| {
            let hint = hint_for(&first_line);
            CliError::usage(format!("{name} is not a complete Loggos snapshot or export{hint}"))
        })?;
        let leased = puts.iter().filter(|put| put.lease != Some(LeaseId::NONE)).count();
        let loss = format!(
            "{name} is a snapshot of an older version, so fencing tokens start over, and its \
             {leased} keys with a lease are left out"
        );
        confirm::require(&loss, "--without-revisions", args.without_revisions)?;
        return put_all(space, puts).await;
    };
    let mut count = 0;
    while let Some(entry) = decoder.next_entry(&mut input).map_err(bad)? {
        count += u64::from(matches!(entry, Entry::Key(_)));
        match entry {
            Entry::Lease(id, ttl_s) => import.add_lease(id, ttl_s).await?,
            Entry::Key(kv) => add_key(import, kv).await?,
        }
    }
    let next =
        if args.keep_revision { decoder.revision } else { unused_revision(decoder.revision) };
    commit(import, next).await.map(|()| count)
}

/// Recognises the wrong files that people are likely to try.
fn hint_for(start: &[u8]) -> &'static str {
    const BOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
    match start {
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => ": decompress it first",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => ": convert it from UTF-16 to UTF-8 first",
        _ if start.get(16..20) == Some(&BOLT_MAGIC) => {
            ": it is an etcd database. Restore it, start etcd on it, and use --from-etcd"
        }
        _ => "",
    }
}

/// Adds the keys of a snapshot that have no lease, and returns their number.
async fn put_all(space: &KeySpace, puts: Vec<Put>) -> Result<u64, CliError> {
    let mut puts = puts.into_iter().filter(|put| put.lease == Some(LeaseId::NONE)).peekable();
    let mut count = 0;
    while puts.peek().is_some() {
        let (mut txn, mut bytes) = (Txn::default(), 0);
        while let Some(put) = puts.next_if(|put| {
            bytes += put.key.len() + put.value.as_ref().map_or(0, |value| value.len());
            txn.success.is_empty()
                || (txn.success.len() < IMPORT_KEYS_MAX && bytes <= IMPORT_BYTES_MAX)
        }) {
            txn.success.push(put.into());
        }
        let after_some = |error| match count {
            0 => CliError::from(error),
            _ => CliError::unknown(format!("{error}, after {count} keys were put")),
        };
        count += space.txn(txn).await.map_err(after_some)?.value.results.len() as u64;
    }
    Ok(count)
}
