//! Authenticates a new connection, by SASL PLAIN or by its certificate.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

use super::frames::{self, Closed, FrameReader, FrameWriter};
use super::tls;
use crate::accounts::Account;
use crate::api::{self, Call, Key, Request, SaslAuthenticate, SaslHandshake};
use crate::app::App;
use crate::budget::Reservation;
use crate::caller::Caller;
use crate::error::Code;
use crate::wire::Writer;

const NO_TOKEN: &str = "a token is required; send it as the password of SASL PLAIN";
const INVALID_TOKEN: &str = "the password is not a known token, or it was revoked or has expired";

/// A connection whose client has been authenticated.
pub(super) struct Session {
    pub(super) reader: FrameReader,
    pub(super) writer: FrameWriter,
    pub(super) caller: Caller,
    /// Counts the connection against the token's quota.
    pub(super) place: OwnedSemaphorePermit,
}

pub(super) async fn log_in(
    app: &Arc<App>,
    stream: TcpStream,
    peer: SocketAddr,
    listener: usize,
) -> Result<Session, Closed> {
    let (socket, tcp, certificate) = tls::open(stream, app.options.tls.as_ref()).await?;
    let (mut reader, mut writer) = frames::split(socket, tcp);
    let account = match negotiate(&mut reader, &mut writer).await? {
        Some(version) => authenticate(app, version, &mut reader, &mut writer).await?,
        None => app.accounts.find(certificate).await?.ok_or_else(|| Closed::because(NO_TOKEN))?,
    };
    let place = account.connections.clone().try_acquire_owned().map_err(|_| {
        Closed::because(format!("the token `{}` has too many connections", account.token().name))
    })?;
    let client = account.client(&app.options).await?;
    // Refuse to serve a restored cluster, in which the cached log ids would refer to different
    // logs.
    if client.cluster_id().zip(app.client.cluster_id()).is_some_and(|(new, old)| new != old) {
        return Err(Closed::because("the cluster was replaced; restart this gateway"));
    }
    let (app, host) = (app.clone(), peer.ip().to_canonical());
    let caller = Caller {
        app,
        account,
        client,
        client_id: String::new(),
        refresh: Default::default(),
        last_join: Default::default(),
        host,
        listener,
    };
    Ok(Session { reader, writer, caller, place })
}

/// Answers the requests that precede authentication. Returns the version of the SASL handshake, or
/// `None` if the client goes on without one.
async fn negotiate(
    reader: &mut FrameReader,
    writer: &mut FrameWriter,
) -> Result<Option<i16>, Closed> {
    while let Some(frame) = reader.next_small().await? {
        let mut request = Request::parse(frame.clone())?;
        let (mut out, mut is_agreed) = (request.response(), false);
        match request.api.key {
            Key::ApiVersions => api::write_versions(request.body.version, &mut out),
            Key::SaslHandshake => {
                is_agreed = SaslHandshake::decode(&mut request.body)?.is_plain;
                let code = if is_agreed { Code::None } else { Code::UnsupportedSaslMechanism };
                SaslHandshake::respond(code, &mut out);
            }
            _ => {
                reader.put_back(frame);
                break;
            }
        }
        writer.send(out, &Reservation::default()).await?;
        if is_agreed {
            return Ok(Some(request.body.version));
        }
    }
    Ok(None)
}

/// Reads the SASL PLAIN credentials, replies, and returns the account. If the cluster is
/// unavailable, it disconnects without a reply, because clients never retry a failed
/// authentication.
async fn authenticate(
    app: &App,
    handshake_version: i16,
    reader: &mut FrameReader,
    writer: &mut FrameWriter,
) -> Result<Arc<Account>, Closed> {
    let frame = reader.next_small().await?.ok_or_else(|| Closed::because(NO_TOKEN))?;
    // In version 0, the credentials and the empty reply are bare frames.
    if handshake_version == 0 {
        let account = app.accounts.find(SaslAuthenticate::parse(&frame).secret).await?;
        let account = account.ok_or_else(|| Closed::because(INVALID_TOKEN))?;
        writer.send(Writer::new(0, false), &Reservation::default()).await?;
        return Ok(account);
    }
    let mut request = Request::parse(frame)?;
    if request.api.key != Key::SaslAuthenticate {
        return Err(Closed::because("SaslAuthenticate must follow SaslHandshake"));
    }
    let account = app.accounts.find(SaslAuthenticate::decode(&mut request.body)?.secret).await?;
    let account = account.ok_or_else(|| Code::SaslAuthenticationFailed.because(INVALID_TOKEN));
    let mut out = request.response();
    SaslAuthenticate::respond(&account, &mut out);
    writer.send(out, &Reservation::default()).await?;
    Ok(account?)
}
