//! Derives the SCRAM verifiers of a new access token (RFC 5802, section 3).

use std::num::NonZeroU32;

use loggos_base::Secret;
use loggos_protocol::token_records::Verifiers;
use ring::{digest, hmac, pbkdf2};

/// Takes a few milliseconds. The salt is derived from the secret, which is random, so a repeated
/// request stores the same verifiers.
pub(super) fn derive(secret: &Secret) -> Verifiers {
    let password = secret.expose().as_bytes();
    let salt = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, password), b"SCRAM salt");
    let salt: [u8; 16] = *salt.as_ref().first_chunk().expect("16 of 32 bytes");
    Verifiers {
        iterations: Verifiers::ITERATIONS,
        salt,
        sha256: keys((pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256), password, &salt),
        sha512: keys((pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512), password, &salt),
    }
}

/// The stored key, followed by the server key.
fn keys<const SIZE: usize>(
    (stretch, mac): (pbkdf2::Algorithm, hmac::Algorithm),
    password: &[u8],
    salt: &[u8],
) -> [u8; SIZE] {
    let iterations = NonZeroU32::new(Verifiers::ITERATIONS).expect("it is not 0");
    let mut salted = vec![0; SIZE / 2];
    pbkdf2::derive(stretch, iterations, salt, password, &mut salted);
    let key = hmac::Key::new(mac, &salted);
    let stored = digest::digest(mac.digest_algorithm(), hmac::sign(&key, b"Client Key").as_ref());
    let server = hmac::sign(&key, b"Server Key");
    [stored.as_ref(), server.as_ref()].concat().try_into().expect("two digests fill it")
}
