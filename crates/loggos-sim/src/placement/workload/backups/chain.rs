//! A client that writes to one group after another while a backup takes its cut.
//!
//! Property: each write begins after the previous one was acknowledged, so a cut that has a write
//! has all earlier ones. That includes the changes of a key.

use std::cell::RefCell;

use loggos_base::LogId;
use loggos_base::rng::Rng;
use loggos_client::LogStatus;
use loggos_client::copy::LogCopier;
use loggos_client::kv::KeySpace;

use crate::checks::Violation;
use crate::placement::checks::ensure;
use crate::placement::counts::Count;
use crate::placement::workload::{Caller, Setback};
use crate::plan::pick;

const SPACE: &str = "chain";
/// The most writes during one backup, which keeps a run short.
const WRITES_MAX: usize = 100;

#[derive(Clone, Copy, Debug)]
enum Write {
    Record { log: LogId, position: u64 },
    Key { revision: u64 },
}

#[derive(Default)]
pub(super) struct Chain(RefCell<Vec<Write>>);

impl Chain {
    /// Writes until it is dropped, or a write fails.
    pub(super) async fn extend(&self, caller: &Caller<'_>, mut rng: Rng) -> Result<(), Setback> {
        let space = KeySpace::open(&caller.client, SPACE).await?;
        for _ in 0..WRITES_MAX {
            let (log, value) = (pick(&mut rng, &caller.workload.lasting.borrow()), rng.next_u64());
            let write = if rng.below(4) == 0 {
                let put = space.put("key", value.to_string()).await;
                Write::Key { revision: put.map_err(|why| Setback::Request(why.to_string()))?.0 }
            } else {
                let record = [value.to_le_bytes()];
                let appended = caller.client.of_log(log).append(&record).await;
                let position = appended.map_err(|why| Setback::Request(why.to_string()))?.first.0;
                caller.workload.ledger(log).borrow_mut().observe(position, &record[0])?;
                Write::Record { log, position }
            };
            self.0.borrow_mut().push(write);
        }
        Ok(())
    }

    /// Checks the copier's cut, which has these `logs`.
    pub(super) async fn check(
        &self,
        caller: &Caller<'_>,
        copier: &LogCopier,
        logs: &[LogStatus],
    ) -> Result<(), Setback> {
        let group = KeySpace::open(&caller.client, SPACE).await?.client().log().group();
        let space = copier.key_spaces(group).read(SPACE).await;
        let space = space.map_err(|why| Setback::Request(why.to_string()))?;
        let has = |write: &Write| match *write {
            Write::Key { revision } => revision <= space.revision.0,
            Write::Record { log, position } => {
                logs.iter().any(|listed| listed.log == log.0 && position < listed.tail)
            }
        };
        let writes = self.0.borrow();
        let kept = writes.iter().take_while(|write| has(write)).count();
        check_absent(&writes[kept..], has)?;
        if (1..writes.len()).contains(&kept) {
            caller.count(Count::CutAmidWrites);
        }
        Ok(())
    }
}

fn check_absent(rest: &[Write], has: impl Fn(&Write) -> bool) -> Result<(), Violation> {
    let (later, missing) = (rest.iter().find(|write| has(write)), rest.first());
    ensure!(later.is_none(), "backups", "a cut has {later:?} without the earlier {missing:?}");
    Ok(())
}
