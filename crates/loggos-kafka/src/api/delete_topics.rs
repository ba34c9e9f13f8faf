//! DeleteTopics: deletes topics with their logs.

use super::admin::{change_each, write_result};
use super::call::Call;
use super::topic_changes::Changes;
use super::topic_lookup::TopicKey;
use crate::caller::Caller;
use crate::error::Code;
use crate::wire::{Decoded, Reader, Writer};

/// A topic's name and id, of which exactly one must be given. An id of 0 means no id.
type Reference = (Option<String>, u128);

#[derive(Debug)]
pub(super) struct DeleteTopics {
    topics: Vec<(Reference, ())>,
}

impl Call for DeleteTopics {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let topics = if input.version >= 6 {
            input.structs(|input| Ok(((input.nullable_string()?, input.uuid()?), ())))?
        } else {
            input.array(|input| Ok(((Some(input.string()?), 0), ())))?
        };
        let _timeout_ms = input.i32()?;
        Ok(DeleteTopics { topics })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let changes = Changes::of(caller, false);
        let results = change_each(&self.topics, |reference, ()| async move {
            match reference {
                (Some(name), 0) => changes.delete(&TopicKey::Name(name.clone())).await,
                (None, id @ 1..) => changes.delete(&TopicKey::Id(*id)).await,
                _ => Err(Code::InvalidRequest.because("give either a topic's name or its id")),
            }
        });
        out.since(1, Writer::throttle_time);
        out.structs(results.await, |out, ((name, id), result)| {
            out.nullable_string(result.as_ref().map_or(name.as_deref(), |topic| Some(&topic.name)));
            out.since(6, |out| out.uuid(result.as_ref().map_or(*id, |topic| topic.id)));
            write_result(out, &result, 5);
        });
    }
}
