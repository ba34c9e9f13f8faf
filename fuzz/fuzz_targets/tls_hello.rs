//! What a stranger sends first: any bytes, or a real ClientHello with changes; in pieces.
#![no_main]

use loggos_fuzz::{CERTIFICATES, dial, edit};
use loggos_tls::ClientHelloReader;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [is_raw, piece_size, data @ ..] = data else { return };
    let mut bytes = data.to_vec();
    if is_raw % 2 == 0 {
        bytes = dial().1;
        edit(&mut bytes, data);
    }
    let (mut reader, mut out, mut plain) = (ClientHelloReader::default(), Vec::new(), Vec::new());
    let mut pieces = bytes.chunks(4 * usize::from(*piece_size) + 1);
    while let Some(mut piece) = pieces.next() {
        let Ok(hello) = reader.read(&mut piece, &mut out) else { return };
        let Some(hello) = hello else { continue };
        hello.group();
        let Ok(mut session) = hello.accept(&CERTIFICATES, &mut out) else { return };
        drop([piece].into_iter().chain(pieces).try_for_each(|of| session.decrypt(of, &mut plain)));
        assert!(session.is_handshaking() && session.peer().is_none() && plain.is_empty());
        return;
    }
});
