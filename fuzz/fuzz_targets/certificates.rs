//! The files of a node with changes: in their text, or in the certificates and the key within.
#![no_main]

use loggos_fuzz::{PEM, edit, node};
use loggos_tls::{Certificates, TlsFiles};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [which, edits @ ..] = data else { return };
    let mut files = PEM.clone();
    let (own, key) = files.own.as_mut().unwrap();
    let file = [&mut files.ca, own, key].into_iter().nth(usize::from(which % 3)).unwrap();
    if *which < 64 {
        edit(file, edits);
    } else {
        let block = pem::parse(&file).unwrap();
        let mut der = block.contents().to_vec();
        edit(&mut der, edits);
        *file = pem::encode(&pem::Pem::new(block.tag(), der)).into_bytes();
    }
    let names = TlsFiles { own: Some(Default::default()), ..TlsFiles::default() };
    let Ok(certificates) = Certificates::parse(&names, &files) else { return };
    drop((certificates.cluster(), certificates.expiry().map(|expiry| expiry.to_string())));
    if certificates.check_own(node()).is_ok() {
        assert_eq!(certificates.subject().unwrap().to_string(), "loggos://fuzz/node/1");
    }
});
