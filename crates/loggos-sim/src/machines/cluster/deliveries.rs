//! Records in the trace each event that reaches a node or a client.

use loggos_io::{CloseReason, Event};

use crate::machines::network::Chunk;
use crate::parts::host::HostId;
use crate::parts::time::Time;
use crate::parts::trace::{Trace, digest};

pub(crate) fn record(trace: &mut Trace, now: Time, host: HostId, event: &Event<Chunk>) {
    let (what, numbers) = describe(event);
    trace.add(now, host, what, numbers);
    tracing::debug!(host = host.0, what, ?numbers, "delivered");
}

/// The entry of the trace for an event.
fn describe(event: &Event<Chunk>) -> (&'static str, [u64; 3]) {
    match event {
        Event::Disk(event) => ("disk", [event.token.0, u64::from(event.result.is_ok()), 0]),
        Event::Accepted { conn, from } => ("accepted", [conn.0, u64::from(from.port()), 0]),
        Event::Migrated { conn, from, received } => {
            ("migrated", [conn.0, u64::from(from.port()), received.len() as u64])
        }
        Event::Connected { conn } => ("connected", [conn.0, 0, 0]),
        Event::Received { conn, chunk } => {
            ("received", [conn.0, chunk.len() as u64, digest(chunk)])
        }
        Event::Sent { conn, .. } => ("sent", [conn.0, 0, 0]),
        Event::Closed { conn, reason } => {
            let has_failed = matches!(reason, CloseReason::Failed(_));
            ("closed", [conn.0, u64::from(has_failed), 0])
        }
        Event::LookedUp { lookup, addresses } => {
            let count = addresses.as_ref().map_or(0, |addresses| addresses.len() as u64);
            ("looked up", [lookup.0, count, 0])
        }
        Event::Woken => ("woken", [0; 3]),
    }
}
