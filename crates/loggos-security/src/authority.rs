//! A certificate authority for one cluster: for tests and small clusters.
//!
//! Used by `loggos cert`, the embedded cluster of `bench` and the simulator. Guarantee: a node's
//! certificate is valid for both outgoing and incoming connections, and a client's only for
//! outgoing ones.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use loggos_tls::{Role, Subject};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use ring::digest::{SHA256, digest};

/// Certificates are backdated by this much, to allow for clock skew.
const CLOCK_ALLOWANCE: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

/// The algorithm of the keys.
#[derive(Clone, Copy, Debug)]
pub enum KeyKind {
    /// Supported by all clients, including browsers.
    EcdsaP256,
    /// Has fixed-length signatures, which keeps simulations reproducible.
    Ed25519,
}

/// When a certificate is valid.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    pub from: SystemTime,
    pub until: SystemTime,
}

impl Validity {
    /// A period of `days` days that starts at `from`, or now if that is `None`.
    pub fn days(days: u16, from: Option<SystemTime>) -> Validity {
        let now = SystemTime::now();
        let until = from.unwrap_or(now) + DAY * days.into();
        Validity { from: from.unwrap_or(now - CLOCK_ALLOWANCE), until }
    }
}

/// A certificate and its private key, in PEM.
#[derive(Clone)]
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

impl Issued {
    /// Writes `NAME.pem`, and `NAME.key` with owner-only permissions. Each file is replaced
    /// atomically, so a watching node never reads a partial one. Returns both paths.
    ///
    /// # Errors
    /// When the files cannot be written.
    pub fn write(&self, folder: &Path, name: &str) -> io::Result<(PathBuf, PathBuf)> {
        let key = write_file(folder, &format!("{name}.key"), &self.key, 0o600)?;
        Ok((write_file(folder, &format!("{name}.pem"), &self.certificate, 0o644)?, key))
    }
}

/// Atomically creates or replaces a file with these permissions.
///
/// # Errors
/// When the file cannot be written.
pub fn write_file(folder: &Path, name: &str, text: &str, mode: u32) -> io::Result<PathBuf> {
    let (path, new) = (folder.join(name), folder.join(format!(".{name}.{}", std::process::id())));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&new, &path)?;
    Ok(path)
}

/// The key that signs the certificates of a cluster.
pub struct Authority {
    cluster: String,
    key: KeyPair,
}

impl Authority {
    pub fn generate(cluster: &str, kind: KeyKind) -> Result<Authority, Error> {
        let key = KeyPair::generate_for(match kind {
            KeyKind::EcdsaP256 => &rcgen::PKCS_ECDSA_P256_SHA256,
            KeyKind::Ed25519 => &rcgen::PKCS_ED25519,
        })?;
        Ok(Authority { cluster: cluster.to_owned(), key })
    }

    /// Loads an authority from the PEM key that [`Authority::certificate`] returned.
    pub fn of_key(cluster: &str, pem: &str) -> Result<Authority, Error> {
        Ok(Authority { cluster: cluster.to_owned(), key: KeyPair::from_pem(pem)? })
    }

    /// The authority's self-signed certificate, which all nodes and clients must trust, and its
    /// key.
    pub fn certificate(&self, validity: Validity) -> Result<Issued, Error> {
        let params = self.params(Role::Authority, &[], &self.key, validity)?;
        Ok(Issued {
            certificate: params.self_signed(&self.key)?.pem(),
            key: self.key.serialize_pem(),
        })
    }

    /// Generates a key, and issues a certificate for `role` and `hosts`.
    pub fn issue(&self, role: Role, hosts: &[String], validity: Validity) -> Result<Issued, Error> {
        let key = KeyPair::generate_for(self.key.algorithm())?;
        let issuer =
            Issuer::new(self.params(Role::Authority, &[], &self.key, validity)?, &self.key);
        let certificate = self.params(role, hosts, &key, validity)?.signed_by(&key, &issuer)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    fn params(
        &self,
        role: Role,
        hosts: &[String],
        key: &KeyPair,
        validity: Validity,
    ) -> Result<CertificateParams, Error> {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        let mut params = CertificateParams::new(hosts)?;
        (params.not_before, params.not_after) = (validity.from.into(), validity.until.into());
        let hash = digest(&SHA256, key.public_key_raw());
        params.serial_number = Some(SerialNumber::from([&[1], &hash.as_ref()[..15]].concat()));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = role != Role::Authority;
        params.is_ca = IsCa::ExplicitNoCa;
        let name = match &role {
            Role::Node(node) => {
                params.extended_key_usages = vec![ServerAuth, ClientAuth];
                format!("node {node}")
            }
            // A client certificate with hosts belongs to a gateway, which also serves HTTP.
            Role::Client(name) => {
                let serves = (!hosts.is_empty()).then_some(ServerAuth);
                params.extended_key_usages = serves.into_iter().chain([ClientAuth]).collect();
                format!("client {name}")
            }
            // Include the key's hash, so that the old and new authority have different names during
            // a rotation.
            Role::Authority => {
                params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
                params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
                format!("Loggos authority {}", SerialNumber::from_slice(&hash.as_ref()[..4]))
            }
        };
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, &self.cluster);
        params.distinguished_name.push(DnType::CommonName, name);
        let subject = Subject { cluster: self.cluster.clone(), role };
        params.subject_alt_names.push(SanType::URI(subject.to_string().try_into()?));
        Ok(params)
    }
}
