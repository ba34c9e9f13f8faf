//! Accepts the maintenance calls of etcd 3.4's client, which send a whole URL as `:authority`.
//!
//! The HTTP/2 library rejects such a request before the gateway sees it, so the value is replaced
//! on its way from the socket. Only the first request is examined, because the client opens a new
//! connection for each of these calls.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use crate::common::limits::HEADER_BYTES_MAX;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_SIZE: usize = 9;
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 4;
/// In HPACK (RFC 7541): a new value for `:authority` follows.
const AUTHORITY: u8 = 0x41;
const HUFFMAN: u8 = 0x80;
/// The first bytes of `http://` and `https://` in HPACK's Huffman code. No host begins like this.
const URL_STARTS: [&[u8]; 2] = [b"\x9d\x29\xae\xe3\x0c", b"\x9d\x29\xad\x17\x18"];

/// Holds back incomplete frames until the first request has arrived.
#[derive(Default)]
pub(crate) struct FirstRequest {
    received: Vec<u8>,
    passed_on: usize,
    /// The bytes before this offset will not change.
    settled: usize,
    is_found: bool,
}

/// Overwrites a URL with uncompressed text of the same length. The entry in the header table only
/// gets smaller, so the client's later references to the table stay valid.
fn replace_url(mut block: &mut [u8]) -> Option<()> {
    loop {
        block = match block {
            // A header from the static table.
            [0x81..=0xbd, rest @ ..] => rest,
            // A pseudo-header with a short value.
            [name @ 0x41..=0x47, length @ (..=0x7e | 0x80..=0xfe), rest @ ..] => {
                let (value, rest) = rest.split_at_mut_checked(usize::from(*length & !HUFFMAN))?;
                if *name == AUTHORITY && URL_STARTS.iter().any(|start| value.starts_with(start)) {
                    *length &= !HUFFMAN;
                    value.fill(b'x');
                }
                rest
            }
            _ => return Some(()),
        };
    }
}

impl FirstRequest {
    /// Whether the socket can be read directly from now on.
    pub(crate) fn is_over(&self) -> bool {
        self.is_found && self.passed_on == self.received.len()
    }

    pub(crate) fn poll_read(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.is_found && self.passed_on == self.settled {
            let mut bytes = [0; 1024];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut *socket).poll_read(context, &mut read))?;
            self.examine(read.filled());
        }
        let count = buffer.remaining().min(self.settled - self.passed_on);
        buffer.put_slice(&self.received[self.passed_on..][..count]);
        self.passed_on += count;
        Poll::Ready(Ok(()))
    }

    /// Adds received bytes. An empty slice marks the end of the connection.
    fn examine(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
        let is_http2 = self.received.iter().zip(PREFACE).all(|(a, b)| a == b);
        self.is_found = !is_http2 || bytes.is_empty() || self.received.len() > HEADER_BYTES_MAX;
        self.settled = self.settled.max(PREFACE.len().min(self.received.len()));
        while !self.is_found
            && let Some((header, rest)) =
                self.received[self.settled..].split_first_chunk_mut::<FRAME_HEADER_SIZE>()
            && let Some(payload) =
                rest.get_mut(..u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize)
        {
            self.settled += FRAME_HEADER_SIZE + payload.len();
            self.is_found = header[3] == HEADERS;
            if self.is_found && header[4] == END_HEADERS {
                replace_url(payload);
            }
        }
        if self.is_found {
            self.settled = self.received.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(authority: &[u8]) -> Vec<u8> {
        let block = [b"\x83\x44\x82\x60\x7f\x41", authority].concat();
        let header = [0, 0, block.len() as u8, HEADERS, END_HEADERS, 0, 0, 0, 1];
        [PREFACE, b"\0\0\0\x04\0\0\0\0\0", &header, &block].concat()
    }

    #[test]
    fn only_a_url_is_replaced_however_the_bytes_arrive() {
        let url = (request(b"\x87\x9d\x29\xae\xe3\x0c\x7b\xed"), request(b"\x07xxxxxxx"));
        let others = [request(b"\x04host"), request(b"\x90\x9d"), b"PUT / HTTP/1.1".to_vec()];
        for (sent, expected) in others.map(|bytes| (bytes.clone(), bytes)).into_iter().chain([url])
        {
            for size in 1..=sent.len() {
                let (mut first, mut passed) = (FirstRequest::default(), Vec::new());
                for chunk in sent.chunks(size) {
                    first.examine(chunk);
                    passed.extend_from_slice(&first.received[passed.len()..first.settled]);
                }
                assert!(first.is_found && passed == expected, "{sent:?} in chunks of {size}");
            }
        }
    }
}
