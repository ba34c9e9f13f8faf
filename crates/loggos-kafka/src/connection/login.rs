//! Authenticates a new connection, by SASL or by its certificate.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

use super::frames::{self, Closed, FrameReader, FrameWriter};
use super::sasl::{Exchange, NO_TOKEN};
use super::tls;
use crate::announced_offsets::AnnouncedOffsets;
use crate::api::{self, Call, Key, Mechanism, Request, SaslHandshake};
use crate::app::App;
use crate::budget::Reservation;
use crate::caller::Caller;
use crate::error::Code;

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
        Some((mechanism, version)) => {
            let (reader, writer) = (&mut reader, &mut writer);
            Exchange { reader, writer, is_bare: version == 0 }.run(app, mechanism).await?
        }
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
        announced_offsets: AnnouncedOffsets::default(),
        app,
        account,
        client,
        client_id: String::new(),
        refresh: Default::default(),
        last_join: Default::default(),
        group_history: Default::default(),
        early_committer: Default::default(),
        must_reconnect: Default::default(),
        host,
        listener,
    };
    Ok(Session { reader, writer, caller, place })
}

/// Answers the requests that precede authentication. Returns the mechanism and the version of the
/// SASL handshake, or `None` if the client goes on without one.
async fn negotiate(
    reader: &mut FrameReader,
    writer: &mut FrameWriter,
) -> Result<Option<(Mechanism, i16)>, Closed> {
    while let Some(frame) = reader.next_small().await? {
        let mut request = Request::parse(frame.clone())?;
        let (mut out, mut agreed) = (request.response(), None);
        match request.api.key {
            Key::ApiVersions => api::write_versions(request.body.version, &mut out),
            Key::SaslHandshake => {
                agreed = SaslHandshake::decode(&mut request.body)?.mechanism;
                let code = agreed.map_or(Code::UnsupportedSaslMechanism, |_| Code::None);
                SaslHandshake::respond(code, &mut out);
            }
            _ => {
                reader.put_back(frame);
                break;
            }
        }
        writer.send(out, &Reservation::default()).await?;
        if let Some(mechanism) = agreed {
            return Ok(Some((mechanism, request.body.version)));
        }
    }
    Ok(None)
}
