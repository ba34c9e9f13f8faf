//! AddPartitionsToTxn: makes the groups of some partitions participants of a transaction.

use loggos_client::{Action, GroupId};
use loggos_protocol::transaction::Transactor;

use super::call::Call;
use crate::caller::Caller;
use crate::error::Code;
use crate::transactions::{TransactionalId, code_for, read_transactor};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct AddPartitionsToTxn {
    id: String,
    user: Transactor,
    topics: Vec<(String, Vec<i32>)>,
}

impl AddPartitionsToTxn {
    /// Adds all partitions or none. `found` gets the group or the error of each.
    async fn add(
        &self,
        caller: &Caller,
        found: &mut Vec<Result<GroupId, Code>>,
    ) -> Result<(), Code> {
        let id = TransactionalId::new(caller, &self.id)?;
        for (name, indexes) in &self.topics {
            for index in indexes {
                found.push(match caller.partition(Some(Action::Append), name, *index).await {
                    Ok((_, log)) => Ok(log.group()),
                    Err(failure) if failure.code == Code::NotLeaderOrFollower => {
                        return Err(Code::CoordinatorLoadInProgress);
                    }
                    Err(failure) => Err(failure.code),
                });
            }
        }
        let groups = found.iter().copied().collect::<Result<_, _>>();
        id.join(self.user, groups.or(Err(Code::OperationNotAttempted))?).await
    }
}

impl Call for AddPartitionsToTxn {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let (id, user) = (input.string()?, read_transactor(input)?);
        let topics = input.structs(|input| Ok((input.topic_name()?, input.array(Reader::i32)?)))?;
        Ok(Self { id, user, topics })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let mut found = Vec::new();
        let code = code_for(&self.add(caller, &mut found).await, out.version >= 2);
        let mut found = found.into_iter();
        out.throttle_time();
        out.structs(self.topics, |out, (name, indexes)| {
            out.string(&name);
            out.structs(indexes, |out, index| {
                out.i32(index);
                out.i16(found.next().and_then(Result::err).unwrap_or(code));
            });
        });
    }
}
