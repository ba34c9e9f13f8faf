//! Somebody on the way changes one flight of a connection, in the handshake or behind it.
#![no_main]

use loggos_fuzz::{CERTIFICATES, dial, edit};
use loggos_tls::ClientHelloReader;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [changed, piece_size, length, edits @ ..] = data else { return };
    let ((client, hello), mut out) = (dial(), Vec::new());
    let hello = ClientHelloReader::default().read(&mut &hello[..], &mut out).unwrap().unwrap();
    let mut sessions = [hello.accept(&CERTIFICATES, &mut out).unwrap(), client];
    let message: Vec<u8> = (0..100 * usize::from(*length)).map(|at| (at / 7) as u8).collect();
    for flight in 0..4 {
        let [from, to] = &mut sessions;
        let (mut bytes, mut plain) = (Vec::new(), Vec::new());
        from.take_output(&mut bytes);
        let sent = if from.is_handshaking() { &[][..] } else { &message };
        from.encrypt(sent.chunks(5000), &mut bytes);
        if flight == changed % 4 {
            edit(&mut bytes, edits);
        }
        let mut pieces = bytes.chunks(64 * usize::from(*piece_size) + 7);
        let result = pieces.try_for_each(|piece| to.decrypt(piece, &mut plain));
        assert!(sent.starts_with(&plain), "what arrives is what was sent, or its beginning");
        if result.is_err() || plain != sent {
            return assert!(flight >= changed % 4 && edits.len() >= 4, "{result:?}");
        }
        sessions.reverse();
    }
});
