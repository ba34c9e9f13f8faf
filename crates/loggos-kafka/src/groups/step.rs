//! The inputs and outputs of one step of a consumer group's state machine.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_gateway_common::kafka::groups::{Change, Record};
use loggos_protocol::transaction::Transactor;

use super::messages::{Handle, Reply};
use super::settings::Settings;
use crate::error::Code;

/// The maximum length of a member id's prefix, which is the client id or instance id.
const ID_PREFIX_CHARS_MAX: usize = 255;

/// The output of a coordinator. No reply may be sent before all of the records are durable.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// The records to append to the shard's log. Every prefix leaves a valid state, so the records
    /// may be split over several appends.
    pub records: Vec<Record>,
    pub replies: Vec<(Handle, Result<Reply, Code>)>,
    /// These are appended after `records`, and answered according to the outcome of that.
    pub proposals: Vec<Proposal>,
    /// The topics with idle offsets. The coordinator needs their starts to expire any.
    pub idle_topics: BTreeSet<String>,
}

/// The records of offsets that are committed within a transaction. They must be one append.
#[derive(Debug)]
pub(super) struct Proposal {
    pub handle: Handle,
    pub user: Transactor,
    pub records: Vec<Record>,
}

pub(super) struct Step<'a> {
    pub now: Duration,
    pub group: &'a str,
    pub settings: &'a Settings,
    /// The bytes left under the shard's memory limit.
    pub room_bytes: usize,
    /// Like `room_bytes`, plus a reserve so that existing members can rebalance in a full shard.
    pub rebalance_room_bytes: usize,
    pub last_member_number: &'a mut u128,
    pub effects: &'a mut Effects,
}

impl Step<'_> {
    pub(super) fn write(&mut self, change: Change) {
        self.effects.records.push(Record { time: self.now, group: self.group.to_owned(), change });
    }

    pub(super) fn reply(&mut self, handle: Handle, reply: Result<Reply, Code>) {
        self.effects.replies.push((handle, reply));
    }

    /// Fails a waiting request, if there is one.
    pub(super) fn reject(&mut self, waiting: Option<Handle>, code: Code) {
        self.effects.replies.extend(waiting.map(|handle| (handle, Err(code))));
    }

    pub(super) fn new_member_id(&mut self, prefix: &str) -> String {
        *self.last_member_number = self.last_member_number.wrapping_add(1);
        format!("{prefix:.ID_PREFIX_CHARS_MAX$}-{:032x}", self.last_member_number)
    }
}
