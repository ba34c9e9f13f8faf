//! Runs the SASL exchange that follows a handshake.

use std::sync::Arc;

use bytes::Bytes;
use loggos_client::{Secret, Token};
use loggos_gateway_common::credentials::REFUSAL_DELAY;
use ring::rand::{SystemRandom, generate};
use tokio::time::sleep;

use super::frames::{Closed, FrameReader, FrameWriter};
use super::scram::{self, ClientFirst};
use crate::accounts::Account;
use crate::api::{Call, Hash, Key, Mechanism, Request, SaslAuthenticate};
use crate::app::App;
use crate::budget::Reservation;
use crate::error::Code;
use crate::wire::Writer;

pub(super) const NO_TOKEN: &str = "a token is required; log in with SASL PLAIN or SCRAM";
const INVALID_TOKEN: &str = "the password is not a known token, or it was revoked or has expired";
const INVALID_USER: &str = "the user and the password are not the name and the secret of a valid \
                            token, or it was created below feature level 9 and needs PLAIN";
const ROOT_USER: &str = "the root token needs PLAIN; for SCRAM, create a token with `admin`";
const MALFORMED: &str = "the first SCRAM message is malformed, or asks for channel binding";

/// Carries the messages of a mechanism.
pub(super) struct Exchange<'a> {
    pub(super) reader: &'a mut FrameReader,
    pub(super) writer: &'a mut FrameWriter,
    /// After version 0 of the handshake, the messages are bare frames, which cannot carry an error.
    pub(super) is_bare: bool,
}

/// The response to the message that was received last.
struct Reply(Writer);

impl Exchange<'_> {
    /// Returns the client's account. If the cluster is unavailable, it disconnects without a reply,
    /// because clients never retry a failed authentication.
    pub(super) async fn run(
        mut self,
        app: &App,
        mechanism: Mechanism,
    ) -> Result<Arc<Account>, Closed> {
        match mechanism {
            Mechanism::Plain => self.plain(app).await,
            Mechanism::Scram(hash) => self.scram(app, hash).await,
        }
    }

    /// Takes the password from `identity NUL user NUL password`. The names are ignored.
    async fn plain(&mut self, app: &App) -> Result<Arc<Account>, Closed> {
        let (message, reply) = self.receive().await?;
        let password = message.splitn(3, |byte| *byte == 0).nth(2);
        let secret = password.and_then(|text| Secret::new(str::from_utf8(text).ok()?));
        let found = match secret {
            Some(_) => app.accounts.find(secret).await?,
            None => None,
        };
        let Some(account) = found else {
            return Err(self.refuse(reply, INVALID_TOKEN).await);
        };
        self.send(reply, "").await.map(|()| account)
    }

    async fn scram(&mut self, app: &App, hash: Hash) -> Result<Arc<Account>, Closed> {
        let (message, reply) = self.receive().await?;
        let first = match ClientFirst::parse(&message) {
            None => return Err(self.refuse(reply, MALFORMED).await),
            Some(it) if it.user == Token::ROOT_NAME => {
                return Err(self.refuse(reply, ROOT_USER).await);
            }
            Some(first) => first,
        };
        let found = app.accounts.verifiers(&first.user).await?;
        let (secret, verifiers) = found.unzip();
        let own = app.options.client.token.as_ref().map_or("", Secret::expose);
        let verifiers = verifiers.unwrap_or_else(|| scram::decoy(&first.user, own.as_bytes()));
        let random =
            generate(&SystemRandom::new()).map_err(|_| Closed::because("no randomness"))?;
        let random = format!("{:032x}", u128::from_le_bytes(random.expose()));
        let challenge = first.challenge(hash, verifiers, &random);
        self.send(reply, &challenge.message).await?;

        let (message, reply) = self.receive().await?;
        let Some((secret, signature)) = secret.zip(challenge.verify(&message)) else {
            sleep(REFUSAL_DELAY).await;
            return Err(self.refuse(reply, INVALID_USER).await);
        };
        // The token may have expired, or may have been revoked during the exchange.
        let Some(account) = app.accounts.find(Some(secret)).await? else {
            return Err(self.refuse(reply, INVALID_USER).await);
        };
        self.send(reply, &signature).await.map(|()| account)
    }

    async fn receive(&mut self) -> Result<(Bytes, Reply), Closed> {
        let frame = self.reader.next_small().await?.ok_or_else(|| Closed::because(NO_TOKEN))?;
        if self.is_bare {
            return Ok((frame, Reply(Writer::new(0, false))));
        }
        let mut request = Request::parse(frame)?;
        if request.api.key != Key::SaslAuthenticate {
            return Err(Closed::because("SaslAuthenticate must follow SaslHandshake"));
        }
        Ok((SaslAuthenticate::decode(&mut request.body)?.message, Reply(request.response())))
    }

    async fn send(&mut self, Reply(mut out): Reply, message: &str) -> Result<(), Closed> {
        if self.is_bare {
            out.share(Bytes::copy_from_slice(message.as_bytes()));
        } else {
            SaslAuthenticate::respond(&Ok(message), &mut out);
        }
        self.writer.send(out, &Reservation::default()).await
    }

    async fn refuse(&mut self, Reply(mut out): Reply, why: &str) -> Closed {
        if !self.is_bare {
            SaslAuthenticate::respond(&Err(Code::SaslAuthenticationFailed.because(why)), &mut out);
            _ = self.writer.send(out, &Reservation::default()).await;
        }
        Closed::because(why)
    }
}
