//! `loggos kv spaces` and `loggos kv remove-space`.

use loggos_client::kv::{KeySpace, KvError};
use loggos_client::{Client, GroupId, KeySpaceStatus};

use crate::cli::args::TargetArgs;
use crate::cli::client::confirm;
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::{Output, write_rows};

async fn statuses(client: &Client) -> Result<Vec<KeySpaceStatus>, KvError> {
    let mut spaces = Vec::new();
    for group in (0..client.group_count().await?).map(GroupId) {
        for name in KeySpace::list(&client.of_group(group)).await? {
            let status = KeySpace::open(client, &name).await?.status().await?;
            spaces.push(KeySpaceStatus::new(&name, status.header.revision, &status.value));
        }
    }
    spaces.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(spaces)
}

pub(super) fn list(target: &TargetArgs, as_json: bool) -> Result<(), CliError> {
    let (spaces, mut output) = (connect(target)?.block_on(statuses)?, Output::stdout());
    if as_json {
        output.json(&spaces)?;
        return output.flush();
    }
    let titles = ["key space", "revision", "keys", "leases", "bytes", "alarm"].map(str::to_owned);
    let rows = spaces.into_iter().map(|of| {
        let [revision, keys, leases, bytes] =
            [of.revision, of.keys, of.leases, of.bytes].map(|number| number.to_string());
        [of.name, revision, keys, leases, bytes, if of.alarm { "yes" } else { "no" }.to_owned()]
    });
    let mut text = String::new();
    write_rows(&Vec::from_iter([titles].into_iter().chain(rows)), &mut text);
    output.write(text.as_bytes())?;
    output.flush()
}

pub(super) fn remove(target: &TargetArgs, name: &str, is_forced: bool) -> Result<(), CliError> {
    connect(target)?.block_on(async |client| {
        let space = KeySpace::open(client, name).await.map_err(CliError::usage)?;
        if !is_forced {
            let status = space.status().await?.value;
            let (keys, leases) = (status.keys, status.leases);
            let has = format!("the key space {name:?} is in use (keys: {keys}, leases: {leases})");
            match keys + leases {
                0 => {}
                _ if confirm::is_interactive() => confirm::ask(&format!("{has}. Remove it?"))?,
                _ => return Err(CliError::failed(format!("{has}; add --force to remove it"))),
            }
        }
        let missing = || CliError::failed(format!("there is no key space {name:?}"));
        space.remove().await?.then_some(()).ok_or_else(missing)
    })
}
