//! The work that servers give to their node's courier, because they cannot reach other groups.

use std::sync::mpsc::Sender;

use loggos_base::{ClusterId, GroupId, LogId};
use loggos_protocol::LogStatus;
use loggos_protocol::mail::MessageBatch;

/// The courier may drop any errand. Its server then sends the parcel again, or fails the lookup.
#[derive(Debug)]
pub enum Errand {
    /// Deliver a parcel, and acknowledge it to its sender.
    Deliver {
        era: ClusterId,
        to: GroupId,
        parcel: MessageBatch,
    },
    Inquire(Inquiry),
}

/// Asks a holder about its logs. The courier then wakes this node's replica of the home.
#[derive(Debug)]
pub struct Inquiry {
    pub number: u64,
    pub home: GroupId,
    pub holder: GroupId,
    pub logs: Vec<LogId>,
    pub is_linearizable: bool,
    pub reply_to: Sender<InquiryReply>,
}

#[derive(Debug)]
pub struct InquiryReply {
    pub number: u64,
    pub holder: GroupId,
    pub logs: Vec<LogStatus>,
}
