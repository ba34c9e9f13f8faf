//! The native client protocol: requests and responses, pipelined, answered in any order.
//!
//! Messages borrow their data: an append's record block is a slice of the received bytes, and a
//! response is encoded straight into the output. Record blocks are not validated here. The server
//! checks them with [`crate::check_record_block`], so that it can return an error instead of
//! closing the connection.

mod codes;
mod request;
mod response;

pub use codes::ErrorCode;
pub use request::{AppendHead, Request, decode_request, encode_append, encode_request};
pub use response::{RecordsHead, Response, decode_response, encode_records, encode_response};

/// An id chosen by the client and echoed in the response. It must be unique among the client's
/// requests in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The consistency level of the read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ReadLevel {
    /// Reads this node's applied state, which may be stale.
    Local,
    /// Linearizable, using one round trip to a quorum.
    #[default]
    ReadIndex,
    /// Linearizable, using the leader lease.
    Lease,
}

impl ReadLevel {
    fn from_number(number: u8) -> Option<ReadLevel> {
        [ReadLevel::Local, ReadLevel::ReadIndex, ReadLevel::Lease]
            .into_iter()
            .find(|level| *level as u8 == number)
    }
}
