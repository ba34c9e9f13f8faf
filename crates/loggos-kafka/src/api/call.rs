//! The interface of the requests that a connection serves one at a time.

use crate::caller::Caller;
use crate::wire::{Decoded, Reader, Writer};

/// A request, without its header and its final tags.
pub(crate) trait Call: Sized {
    fn decode(input: &mut Reader) -> Decoded<Self>;

    /// Performs the request, and writes the body of its response.
    async fn serve(self, caller: &Caller, out: &mut Writer);
}
