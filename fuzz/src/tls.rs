//! The targets of TLS and tokens.

use std::sync::LazyLock;

use loggos_protocol::{AccessRequest, Action, GroupId, NodeId, Secret, Token};
use loggos_tls::{Certificates, ClientHelloReader, Destination, Pem, Session, TlsFiles};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};

/// An authority, and the certificate of node 1. With Ed25519 no length differs from run to run.
static PEM: LazyLock<Pem> = LazyLock::new(|| {
    let [ca_key, key] = [(); 2].map(|()| KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap());
    let (mut ca, mut own) = (CertificateParams::default(), CertificateParams::default());
    (ca.serial_number, own.serial_number) = (Some(1.into()), Some(2.into()));
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    own.subject_alt_names = vec![SanType::URI("loggos://fuzz/node/1".try_into().unwrap())];
    let own = own.signed_by(&key, &Issuer::from_params(&ca, &ca_key)).unwrap();
    let ca = ca.self_signed(&ca_key).unwrap().pem().into_bytes();
    Pem { ca, own: Some((own.pem().into_bytes(), key.serialize_pem().into_bytes())) }
});

static CERTIFICATES: LazyLock<Certificates> =
    LazyLock::new(|| Certificates::parse(&TlsFiles::default(), &PEM).unwrap());

fn node() -> Destination {
    Destination::Member("fuzz".to_owned(), NodeId(1))
}

/// A session that has dialled node 1, and its ClientHello.
fn dial() -> (Session, Vec<u8>) {
    let mut session = Session::dial(&CERTIFICATES, node(), "127.0.0.1:1", GroupId(3)).unwrap();
    let mut hello = Vec::new();
    session.take_output(&mut hello);
    (session, hello)
}

/// Changes `bytes` as `edits` say, in four bytes each: what, where, and a value.
fn edit(bytes: &mut Vec<u8>, edits: &[u8]) {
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

/// The files of a node with changes: in their text, or in the certificates and the key within.
pub fn certificates(data: &[u8]) {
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
}

/// What a stranger sends first: any bytes, or a real ClientHello with changes; in pieces.
pub fn tls_hello(data: &[u8]) {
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
}

/// Somebody on the way changes one flight of a connection, in the handshake or behind it.
pub fn tls_records(data: &[u8]) {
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
}

/// Tokens and the requests about them: any bytes, or a real request with changes.
pub fn tokens(data: &[u8]) {
    let (name, logs) = ("a".to_owned(), vec!["shop/*".to_owned()]);
    let token = Token { name, logs, actions: vec![Action::Read], ..Token::default() };
    let mut changed = AccessRequest::Create(token, Secret::of_random([7; 32])).encode();
    edit(&mut changed, data);
    for bytes in [data, &changed] {
        drop(Token::decode_all(bytes));
        if let Some(token) = Token::decode(bytes) {
            assert_eq!(token.encode(), bytes, "a token has one encoding");
        }
        if let Ok(AccessRequest::Create(token, _)) = AccessRequest::decode(bytes)
            && token.validate().is_ok()
        {
            // What a leader proposes, every replica must read.
            assert_eq!(Token::decode(&token.encode()).as_ref(), Some(&token));
            assert!(token.has(Action::Admin) || !token.sees("loggos/audit/0"));
        }
    }
}
