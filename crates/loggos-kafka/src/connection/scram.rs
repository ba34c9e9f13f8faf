//! The server's side of SCRAM (RFC 5802), without channel binding. It does no I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_protocol::token_records::Verifiers;
use ring::{digest, hmac};

use crate::api::Hash;

/// The client's first message.
#[derive(Debug)]
pub(super) struct ClientFirst<'a> {
    pub(super) user: String,
    /// The part before the user, which the final message must repeat.
    header: &'a str,
    bare: &'a str,
    nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub(super) fn parse(message: &'a [u8]) -> Option<ClientFirst<'a>> {
        let message = str::from_utf8(message).ok()?;
        let (binding, rest) = message.split_once(',')?;
        let (identity, bare) = rest.split_once(',')?;
        let mut fields = bare.split(',');
        let (user, nonce) =
            (fields.next()?.strip_prefix("n=")?, fields.next()?.strip_prefix("r=")?);
        let is_own = identity.is_empty() || identity.strip_prefix("a=") == Some(user);
        (["n", "y"].contains(&binding) && is_own).then(|| ClientFirst {
            user: user.replace("=2C", ",").replace("=3D", "="),
            header: &message[..message.len() - bare.len()],
            bare,
            nonce,
        })
    }

    /// Answers this message. `random` must be unpredictable.
    pub(super) fn challenge(self, hash: Hash, verifiers: Verifiers, random: &str) -> Challenge<'a> {
        let nonce = format!("{}{random}", self.nonce);
        let (salt, iterations) = (STANDARD.encode(verifiers.salt), verifiers.iterations);
        let message = format!("r={nonce},s={salt},i={iterations}");
        Challenge { first: self, hash, verifiers, nonce, message }
    }
}

/// An exchange that waits for the client's proof.
#[derive(Debug)]
pub(super) struct Challenge<'a> {
    first: ClientFirst<'a>,
    hash: Hash,
    verifiers: Verifiers,
    nonce: String,
    pub(super) message: String,
}

impl Challenge<'_> {
    /// Returns the server's final message if the client has proved that it knows the secret.
    pub(super) fn verify(&self, message: &[u8]) -> Option<String> {
        let (signed, proof) = str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut fields = signed.split(',');
        let header = STANDARD.decode(fields.next()?.strip_prefix("c=")?).ok()?;
        // Before version 2.6.1, librdkafka puts its own nonce in front a second time.
        let is_fresh = fields.next()?.strip_prefix("r=")?.ends_with(&self.nonce);
        let (algorithm, keys) = match self.hash {
            Hash::Sha256 => (hmac::HMAC_SHA256, &self.verifiers.sha256[..]),
            Hash::Sha512 => (hmac::HMAC_SHA512, &self.verifiers.sha512[..]),
        };
        let (stored_key, server_key) = keys.split_at(keys.len() / 2);
        let transcript = format!("{},{},{signed}", self.first.bare, self.message);
        let sign = |key| hmac::sign(&hmac::Key::new(algorithm, key), transcript.as_bytes());
        let mut client_key = STANDARD.decode(proof).ok()?;
        client_key.iter_mut().zip(sign(stored_key).as_ref()).for_each(|(byte, mask)| *byte ^= mask);
        // The time of this comparison reveals nothing, because a client cannot choose the digest.
        let is_proved =
            digest::digest(algorithm.digest_algorithm(), &client_key).as_ref() == stored_key;
        (is_proved && is_fresh && header == self.first.header.as_bytes())
            .then(|| format!("v={}", STANDARD.encode(sign(server_key))))
    }
}

/// Verifiers that no secret matches. Their salt is the same on every attempt, so that a client
/// cannot tell whether the user exists.
pub(super) fn decoy(user: &str, key: &[u8]) -> Verifiers {
    let salt =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), format!("decoy {user}").as_bytes());
    let salt = *salt.as_ref().first_chunk().expect("16 of 32 bytes");
    Verifiers { iterations: Verifiers::ITERATIONS, salt, sha256: [0; 64], sha512: [0; 128] }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use ring::pbkdf2;

    use super::*;

    const SALT: [u8; 16] = [5; 16];

    fn sign(key: &[u8], text: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes())
    }

    /// The client key, the stored key and the server key.
    fn keys(password: &str) -> [Vec<u8>; 3] {
        let (mut salted, once) = ([0; 32], NonZeroU32::MIN);
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, once, &SALT, password.as_bytes(), &mut salted);
        let (client, server) = (sign(&salted, "Client Key"), sign(&salted, "Server Key"));
        let stored = digest::digest(&digest::SHA256, client.as_ref());
        [client.as_ref(), stored.as_ref(), server.as_ref()].map(Vec::from)
    }

    /// Whether the server accepts a final message that is `signed` with this password.
    fn accepts(password: &str, signed: &str) -> bool {
        let sha256 = keys("right")[1..].concat().try_into().unwrap();
        let verifiers = Verifiers { iterations: 1, salt: SALT, sha256, sha512: [0; 128] };
        let first = ClientFirst::parse(b"n,,n=shop,r=own").unwrap();
        let challenge = first.challenge(Hash::Sha256, verifiers, "fresh");
        let transcript = format!("n=shop,r=own,{},{signed}", challenge.message);
        let [client, stored, server] = keys(password);
        let signature = sign(&stored, &transcript);
        let proof = Vec::from_iter(client.iter().zip(signature.as_ref()).map(|(a, b)| a ^ b));
        let reply = challenge.verify(format!("{signed},p={}", STANDARD.encode(proof)).as_bytes());
        let expected = format!("v={}", STANDARD.encode(sign(&server, &transcript)));
        reply.inspect(|reply| assert_eq!(*reply, expected)).is_some()
    }

    #[test]
    fn proof_needs_the_secret_and_this_exchange() {
        assert!(accepts("right", "c=biws,r=ownfresh"));
        assert!(accepts("right", "c=biws,r=ownownfresh"));
        assert!(!accepts("wrong", "c=biws,r=ownfresh"));
        assert!(!accepts("right", "c=biws,r=ownstale"));
        assert!(!accepts("right", "c=eSws,r=ownfresh"));
    }

    #[test]
    fn first_message_names_one_user_and_binds_no_channel() {
        let user = |message: &str| ClientFirst::parse(message.as_bytes()).map(|it| it.user);
        assert_eq!(user("n,,n=a=2Cb=3D2C,r=x,more=1").as_deref(), Some("a,b=2C"));
        assert_eq!(user("y,a=shop,n=shop,r=x").as_deref(), Some("shop"));
        for wrong in ["", "n,a=root,n=shop,r=x", "p=tls-unique,,n=shop,r=x", "n,,m=x,n=shop,r=x"] {
            assert_eq!(user(wrong), None, "{wrong}");
        }
    }
}
