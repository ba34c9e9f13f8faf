//! Verifies that a server has the identity that the client expects.
//!
//! rustls checks the chain, the validity dates and the signatures. This module checks only the
//! name.

use std::sync::Arc;

use loggos_protocol::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, PeerIncompatible, RootCertStore,
    SignatureScheme,
};

use crate::subject::{Role, Subject};

/// The identity that the server must prove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The host that was dialled, as in HTTPS.
    Host,
    /// Any member of the named cluster, at any address.
    Cluster(String),
    /// This member of the named cluster, at any address.
    Member(String, NodeId),
}

#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    pub(crate) destination: Destination,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (parsed, algorithms) = (ParsedCertificate::try_from(own)?, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, algorithms)?;
        let found = Subject::of(own);
        let wanted = match (&self.destination, &found) {
            (Destination::Host, _) => verify_server_name(&parsed, host).map(|()| None)?,
            (Destination::Cluster(name), Some(Subject { cluster, role: Role::Node(_) }))
                if cluster == name =>
            {
                None
            }
            (Destination::Cluster(name), _) => Some(format!("a node of cluster `{name}`")),
            (Destination::Member(name, node), _) => Some(Subject::node(name, *node))
                .filter(|wanted| found.as_ref() != Some(wanted))
                .map(|wanted| wanted.to_string()),
        };
        let Some(wanted) = wanted else { return Ok(ServerCertVerified::assertion()) };
        let found = found.map_or("no node".to_owned(), |found| found.to_string());
        let why = std::io::Error::other(format!("names {found}, not {wanted}"));
        Err(CertificateError::Other(OtherError(Arc::new(why))).into())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, own, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
