//! Kafka's isolation levels.

use loggos_client::stored::StoredRead;
use loggos_client::{Client, ClientError, ClientOptions};

use crate::wire::{Decoded, Malformed, Reader};

/// Which records a consumer reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Isolation {
    Uncommitted,
    Committed,
}

impl Isolation {
    pub(crate) fn decode(input: &mut Reader) -> Decoded<Isolation> {
        match input.i8()? {
            0 => Ok(Isolation::Uncommitted),
            1 => Ok(Isolation::Committed),
            _ => Err(Malformed("its isolation level is unknown")),
        }
    }

    /// Connects a client that reads at this level.
    pub(crate) async fn connect(
        self,
        targets: &[String],
        options: ClientOptions,
    ) -> Result<Client, ClientError> {
        match self {
            Isolation::Uncommitted => Client::connect_uncommitted(targets.to_vec(), options).await,
            Isolation::Committed => Client::connect(targets.to_vec(), options).await,
        }
    }

    /// Where the log ends at this level, according to a read.
    pub(crate) fn end_of(self, read: &StoredRead) -> u64 {
        if self == Isolation::Committed { read.stable().0 } else { read.tail.0 }
    }
}
