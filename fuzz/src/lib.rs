//! What the targets of TLS share: certificates, and a pair of sessions.

use std::sync::LazyLock;

use loggos_protocol::{GroupId, NodeId};
use loggos_tls::{Certificates, Destination, Pem, Session, TlsFiles};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};

/// An authority, and the certificate of node 1. With Ed25519 no length differs from run to run.
pub static PEM: LazyLock<Pem> = LazyLock::new(|| {
    let [ca_key, key] = [(); 2].map(|()| KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap());
    let (mut ca, mut own) = (CertificateParams::default(), CertificateParams::default());
    (ca.serial_number, own.serial_number) = (Some(1.into()), Some(2.into()));
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    own.subject_alt_names = vec![SanType::URI("loggos://fuzz/node/1".try_into().unwrap())];
    let own = own.signed_by(&key, &Issuer::from_params(&ca, &ca_key)).unwrap();
    let ca = ca.self_signed(&ca_key).unwrap().pem().into_bytes();
    Pem { ca, own: Some((own.pem().into_bytes(), key.serialize_pem().into_bytes())) }
});

pub static CERTIFICATES: LazyLock<Certificates> =
    LazyLock::new(|| Certificates::parse(&TlsFiles::default(), &PEM).unwrap());

pub fn node() -> Destination {
    Destination::Member("fuzz".to_owned(), NodeId(1))
}

/// A session that has dialled node 1, and its ClientHello.
pub fn dial() -> (Session, Vec<u8>) {
    let mut session = Session::dial(&CERTIFICATES, node(), "127.0.0.1:1", GroupId(3)).unwrap();
    let mut hello = Vec::new();
    session.take_output(&mut hello);
    (session, hello)
}

/// Changes `bytes` as `edits` say, in four bytes each: what, where, and a value.
pub fn edit(bytes: &mut Vec<u8>, edits: &[u8]) {
    for &[kind, low, high, value] in edits.as_chunks().0.iter().take(32) {
        let at = usize::from(u16::from_le_bytes([low, high])) % (bytes.len() + 1);
        let end = bytes.len().min(at + usize::from(value));
        match kind % 4 {
            0 if at < bytes.len() => bytes[at] ^= value,
            1 => drop(bytes.drain(at..end)),
            2 => drop(bytes.splice(at..at, bytes[at..end].to_vec())),
            _ => bytes.insert(at, value),
        }
    }
}
