//! The targets that need the node.

/// The client's half of its protocol against a server that may say anything.
pub fn client_protocol(data: &[u8]) {
    loggos::sim::fuzz::drive_client(data);
}

/// Recovery, replay, reads and inspect, over a log that was changed on its disk.
pub fn log_recovery(data: &[u8]) {
    loggos::sim::fuzz::recover_log(data);
}

/// A server against clients that may say anything.
pub fn server_protocol(data: &[u8]) {
    loggos::sim::fuzz::drive_server(data);
}

/// The fields of one message within a frame whose checksums hold.
pub fn wire_fields(data: &[u8]) {
    loggos::wire::fuzz::decode_fields(data);
}

/// A stream of bytes, received in pieces, through the frame decoder into every message decoder.
pub fn wire_stream(data: &[u8]) {
    let Some((first, rest)) = data.split_first() else { return };
    loggos::wire::fuzz::decode_stream(rest, usize::from(*first));
}
