//! DeleteTopics: deletes topics with their logs.

use super::admin::{change_each, write_result};
use super::call::Call;
use super::topic_changes::Changes;
use crate::caller::Caller;
use crate::wire::{Decoded, Reader, Writer};

#[derive(Debug)]
pub(super) struct DeleteTopics {
    topics: Vec<(String, ())>,
}

impl Call for DeleteTopics {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let topics = input.array(|input| Ok((input.string()?, ())))?;
        let _timeout_ms = input.i32()?;
        Ok(DeleteTopics { topics })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let changes = Changes { caller, is_dry_run: false };
        let results = change_each(&self.topics, |name, ()| changes.delete(name)).await;
        out.throttle_time();
        out.structs(results, |out, (name, result)| {
            out.string(name);
            write_result(out, &result, 5);
        });
    }
}
