//! The authorities that an endpoint trusts and the certificate it presents, loaded from files that
//! may change.
//!
//! A handshake uses the certificates that are current when it starts. Replacing them does not
//! affect established connections, so rotation causes no reconnects.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, PoisonError, RwLock};
use std::time::Duration;

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, cipher_suite};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig};
use webpki::{EndEntityCert, KeyUsage};

use crate::error::{TlsError, date, describe};
use crate::subject::{Role, Subject};
use crate::verifier::{Destination, Verifier};

/// The maximum size of a PEM file. A system's complete CA bundle is about a quarter of this.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[allow(deprecated, reason = "ring has no post-quantum key exchange: docs/security.md says so")]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    // In order of preference, with the fastest suite first.
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() })
});

/// The paths of an endpoint's PEM files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate authorities that are trusted: one or several.
    pub ca: PathBuf,
    /// This endpoint's certificate chain and private key. Optional for clients.
    pub own: Option<(PathBuf, PathBuf)>,
}

/// The contents of the [`TlsFiles`].
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Pem {
    /// The trusted certificate authorities.
    pub ca: Vec<u8>,
    /// This endpoint's certificate and private key.
    pub own: Option<(Vec<u8>, Vec<u8>)>,
}

impl TlsFiles {
    /// Reads the current contents of the files.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn read(&self) -> Result<Pem, TlsError> {
        let read = |path: &Path| {
            let mut bytes = Vec::new();
            let file = std::fs::File::open(path);
            let result = file.and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
            result.map(|_| bytes).map_err(|error| TlsError::new(path, error))
        };
        let own = self.own.as_ref().map(|(own, key)| Ok((read(own)?, read(key)?)));
        Ok(Pem { ca: read(&self.ca)?, own: own.transpose()? })
    }
}

/// When a certificate stops being valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The file that holds the certificate.
    pub file: PathBuf,
    /// The last second in which the certificate is valid, counted from 1970.
    pub time_s: u64,
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} expires on {}", self.file.display(), date(self.time_s))
    }
}

struct Loaded {
    files: TlsFiles,
    authorities: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    own: Option<Arc<CertifiedKey>>,
}

/// An endpoint's certificates. Clones share them, so a replacement affects every clone.
#[derive(Clone)]
pub struct Certificates(Arc<RwLock<Arc<Loaded>>>);

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current().files.fmt(f)
    }
}

fn chain_in(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok();
    let none = || TlsError::new(file, "it contains no PEM certificate");
    chain.filter(|chain| !chain.is_empty()).ok_or_else(none)
}

/// The last second in which a certificate is valid. webpki exposes it only in an expiry error, so
/// this verifies the certificate at a time in the far future.
fn not_after_s(certificate: &CertificateDer<'_>) -> Option<u64> {
    let never = UnixTime::since_unix_epoch(Duration::MAX);
    let (parsed, usage) = (EndEntityCert::try_from(certificate).ok()?, KeyUsage::server_auth());
    match parsed.verify_for_usage(&[], &[], &[], never, usage, None, None).err()? {
        webpki::Error::CertExpired { not_after, .. } => Some(not_after.as_secs()),
        _ => None,
    }
}

impl Certificates {
    /// Reads and parses the PEM files.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or the key does not match the certificate.
    pub fn load(files: &TlsFiles) -> Result<Certificates, TlsError> {
        Certificates::parse(files, &files.read()?)
    }

    /// Parses the certificates in `pem`. `files` is used only to name the files in messages.
    ///
    /// # Errors
    /// See [`Certificates::load`].
    pub fn parse(files: &TlsFiles, pem: &Pem) -> Result<Certificates, TlsError> {
        let authorities = chain_in(&files.ca, &pem.ca)?;
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(|error| TlsError::new(&files.ca, error))?;
        }
        let roots = Arc::new(roots);
        // Accept clients without a certificate here. The requirement is enforced after the TLS
        // handshake, where a rejection can carry an explanation.
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), PROVIDER.clone());
        let clients = clients.allow_unauthenticated().build();
        let clients = clients.map_err(|error| TlsError::new(&files.ca, error))?;
        let (own_file, key_file) = files.own.clone().unwrap_or_default();
        let own = pem.own.as_ref().map(|(own, key)| {
            let chain = chain_in(&own_file, own)?;
            let key = PrivateKeyDer::from_pem_slice(key)
                .map_err(|_| TlsError::new(&key_file, "it contains no PEM private key"))?;
            CertifiedKey::from_der(chain, key, &PROVIDER).map(Arc::new).map_err(|error| {
                let why = format!("it is not the key of {} ({error})", own_file.display());
                TlsError::new(&key_file, why)
            })
        });
        let (files, own) = (files.clone(), own.transpose()?);
        let loaded = Loaded { files, authorities, roots, clients, own };
        Ok(Certificates(Arc::new(RwLock::new(Arc::new(loaded)))))
    }

    fn current(&self) -> Arc<Loaded> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Handshakes that begin from now on use `newer`.
    pub fn replace(&self, newer: &Certificates) {
        let newer = newer.current();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = newer;
    }

    /// The subject of this endpoint's certificate.
    pub fn subject(&self) -> Option<Subject> {
        Subject::of(self.current().own.as_ref()?.cert.first()?)
    }

    /// The cluster's name, if the certificate of a trusted authority contains it.
    pub fn cluster(&self) -> Option<String> {
        let subject = self.current().authorities.iter().find_map(Subject::of);
        subject.filter(|subject| subject.role == Role::Authority).map(|subject| subject.cluster)
    }

    /// The earliest expiry among this endpoint's certificate chain and the longest-lived authority.
    pub fn expiry(&self) -> Option<Expiry> {
        let Loaded { files, authorities, own, .. } = &*self.current();
        let expiry = |file: &Path, time_s| Expiry { file: file.to_owned(), time_s };
        let ca = authorities.iter().filter_map(not_after_s).max().map(|at| expiry(&files.ca, at));
        let own = own.as_ref().zip(files.own.as_ref()).and_then(|(own, (file, _))| {
            Some(expiry(file, own.cert.iter().filter_map(not_after_s).min()?))
        });
        own.into_iter().chain(ca).min_by_key(|expiry| expiry.time_s)
    }

    /// Checks that members that trust the same authorities would currently accept this endpoint's
    /// certificate, both as a server certificate for `destination` and as a client certificate.
    ///
    /// # Errors
    /// If they would reject the certificate, or this endpoint has none.
    pub fn check_own(&self, destination: Destination) -> Result<(), TlsError> {
        let loaded = self.current();
        let (file, _) = loaded.files.own.clone().unwrap_or_default();
        let chain = loaded.own.as_ref().and_then(|own| own.cert.split_first());
        let (own, chain) = chain.ok_or_else(|| TlsError::new(&file, "there is no certificate"))?;
        let (host, now) = (ServerName::from(std::net::Ipv4Addr::LOCALHOST), UnixTime::now());
        let verified = loaded.verifier(destination).verify_server_cert(own, chain, &host, &[], now);
        match verified.and_then(|_| loaded.clients.verify_client_cert(own, chain, now)) {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(why)) => {
                Err(TlsError::new(&file, format!("the certificate {}", describe(&why))))
            }
            Err(error) => Err(TlsError::new(&file, error)),
        }
    }

    /// The configuration for connecting to `destination` with these application protocols (ALPN).
    pub fn client_config(
        &self,
        destination: Destination,
        protocols: Vec<Vec<u8>>,
    ) -> Arc<ClientConfig> {
        let loaded = self.current();
        let builder = ClientConfig::builder_with_provider(PROVIDER.clone())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(loaded.verifier(destination)));
        let mut config = match loaded.own.clone() {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        (config.alpn_protocols, config.resumption) = (protocols, Resumption::disabled());
        Arc::new(config)
    }

    /// The configuration for accepting connections with these application protocols. Returns `None`
    /// if this endpoint has no certificate.
    pub fn server_config(&self, protocols: Vec<Vec<u8>>) -> Option<Arc<ServerConfig>> {
        let loaded = self.current();
        let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .with_client_cert_verifier(loaded.clients.clone())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(loaded.own.clone()?)));
        // Disable resumption: a resumed session would skip verification against the current
        // authorities.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.alpn_protocols = protocols;
        Some(Arc::new(config))
    }
}

impl Loaded {
    fn verifier(&self, destination: Destination) -> Verifier {
        let algorithms = PROVIDER.signature_verification_algorithms;
        Verifier { roots: self.roots.clone(), algorithms, destination }
    }
}
