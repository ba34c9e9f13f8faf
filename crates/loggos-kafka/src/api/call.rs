//! The interface of the requests that a connection serves one at a time.

use crate::caller::Caller;
use crate::wire::{Decoded, Reader, Writer};

/// A decoded request body that can be served.
pub(crate) trait Call: Sized {
    fn decode(input: &mut Reader) -> Decoded<Self>;

    /// Performs the request, and writes the body of its response.
    async fn serve(self, caller: &Caller, out: &mut Writer);
}
