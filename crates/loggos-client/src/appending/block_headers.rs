//! The conditions of an append that travel as headers of its record block.

use loggos_protocol::FenceGuard;
use loggos_protocol::transaction::ProducerHeader;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockHeaders {
    pub(crate) guard: Option<FenceGuard>,
    pub(crate) producer: Option<ProducerHeader>,
}

impl BlockHeaders {
    pub(crate) const NONE: BlockHeaders = BlockHeaders { guard: None, producer: None };

    #[inline]
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        if let Some(guard) = &self.guard {
            out.extend_from_slice(&guard.encode());
        }
        if let Some(producer) = &self.producer {
            out.extend_from_slice(&producer.encode());
        }
    }
}
