//! Clients that create, look up, list, append to and delete spread logs. They share a few names, so
//! that their requests collide and each name is used many times.

use loggos_base::rng::Rng;
use loggos_base::{LogConfig, LogId};
use loggos_client::ReadLevel;
use tokio::time::sleep;

use super::{Caller, Setback, insist, tolerate};
use crate::checks::Violation;
use crate::placement::counts::Count;
use crate::plan::{millis, pick};

/// Partitions and streams have their own rules for the choice of a holder.
const NAMES: [&str; 4] = ["orders", "events", "kafka/topic/1", "s2/basin/stream"];

pub(super) async fn run(caller: &Caller<'_>, mut rng: Rng) -> Result<(), Violation> {
    loop {
        let pause_ms_max = pick(&mut rng, &[20, 2000]);
        sleep(millis(&mut rng, 1, pause_ms_max)).await;
        tolerate(act(caller, &mut rng).await)?;
    }
}

/// In a healed cluster, every name must be usable, and the listing must succeed.
pub(super) async fn finish(caller: &Caller<'_>) -> Result<(), Violation> {
    for name in NAMES {
        insist("create a spread log", || create(caller, name, true)).await?;
    }
    insist("delete a spread log", || delete(caller, NAMES[0])).await?;
    insist("list the logs", || list(caller)).await
}

async fn act(caller: &Caller<'_>, rng: &mut Rng) -> Result<(), Setback> {
    let name = pick(rng, &NAMES);
    match rng.below(8) {
        0 => list(caller).await?,
        1..=3 => delete(caller, name).await?,
        _ => {
            let worker = caller.worker(create(caller, name, rng.below(4) > 0).await?);
            worker.append(rng.next_u64().to_le_bytes().to_vec()).await?;
            worker.read(0).await??;
        }
    }
    Ok(())
}

pub(super) async fn create(
    caller: &Caller<'_>,
    name: &str,
    is_spread: bool,
) -> Result<LogId, Setback> {
    let (config, began) = (LogConfig::named(name), caller.checker().names.now());
    let log = if is_spread {
        caller.client.create_spread_log(&config).await?
    } else {
        caller.client.create_log(&config).await?
    };
    caller.checker().names.check_id(name, log, began)?;
    if caller.is_in_added_group(log) {
        caller.count(Count::LogSpread);
    }
    Ok(log)
}

/// Looks the name up, and deletes its log if it has one.
async fn delete(caller: &Caller<'_>, name: &str) -> Result<(), Setback> {
    let began = caller.checker().names.now();
    let found = caller.client.find_log(name, ReadLevel::ReadIndex).await?;
    let omitted = caller.checker().names.check_listed(found.as_slice(), began)?;
    if omitted.iter().any(|other| other == name) {
        return Err(Violation::new("names", format!("a lookup does not find {name}")).into());
    }
    let Some(log) = found.map(|status| LogId(status.log)) else { return Ok(()) };
    caller.checker().names.doomed.insert(log);
    caller.client.delete_log(log).await?;
    caller.checker().names.check_deleted(log)?;
    caller.count(Count::LogDeleted);
    Ok(())
}

async fn list(caller: &Caller<'_>) -> Result<(), Setback> {
    let began = caller.checker().names.now();
    let listed = caller.client.list_logs(ReadLevel::ReadIndex).await?;
    let omitted = caller.checker().names.check_listed(&listed, began)?;
    if !omitted.is_empty() {
        return Err(Violation::new("names", format!("a listing omits {omitted:?}")).into());
    }
    caller.count(Count::Listed);
    Ok(())
}
