//! The certificates and the root token of an embedded cluster: files in its folder, and the flags
//! that name them.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use loggos_base::NodeId;
use loggos_security::{Authority, Credentials, KeyKind, Validity, random_secret, write_file};
use loggos_tls::{Certificates, Role, TlsFiles};

/// Long enough that the certificates trigger no expiry warning.
const VALID_DAYS: u16 = 365;

/// The certificates and root token of one embedded cluster.
#[derive(Debug)]
pub(super) struct Keys {
    folder: PathBuf,
    pub credentials: Credentials,
}

impl Keys {
    /// Writes certificates if a node count is given, and a root token if `has_token` is set.
    pub(super) fn make(
        folder: &Path,
        cluster: &str,
        nodes: Option<usize>,
        has_token: bool,
    ) -> io::Result<Keys> {
        let mut credentials = Credentials::default();
        if let Some(nodes) = nodes {
            let (validity, hosts) = (Validity::days(VALID_DAYS, None), ["127.0.0.1".to_owned()]);
            let authority =
                Authority::generate(cluster, KeyKind::EcdsaP256).map_err(io::Error::other)?;
            let (ca, _) =
                authority.certificate(validity).map_err(io::Error::other)?.write(folder, "ca")?;
            for number in 1..=nodes {
                let issued = authority.issue(Role::Node(NodeId(number as u16)), &hosts, validity);
                issued.map_err(io::Error::other)?.write(folder, &format!("node-{number}"))?;
            }
            let certificates = Certificates::load(&TlsFiles { ca, own: None });
            credentials.certificates = Some(certificates.map_err(io::Error::other)?);
        }
        if has_token {
            let token = random_secret()?;
            write_file(folder, "root.token", token.expose(), 0o600)?;
            credentials.token = Some(token);
        }
        Ok(Keys { folder: folder.to_owned(), credentials })
    }

    fn flags(&self, tls: &[(&str, &str)], token: &str) -> Vec<OsString> {
        let tls = self.credentials.certificates.iter().flat_map(|_| tls.iter().copied());
        let token = self.credentials.token.iter().map(|_| (token, "root.token"));
        let pair = |(flag, file): (&str, &str)| [flag.into(), self.folder.join(file).into()];
        tls.chain(token).flat_map(pair).collect()
    }

    pub(super) fn client_flags(&self) -> Vec<OsString> {
        self.flags(&[("--tls-ca", "ca.pem")], "--token-file")
    }

    pub(super) fn node_flags(&self, number: usize) -> Vec<OsString> {
        let (own, key) = (format!("node-{number}.pem"), format!("node-{number}.key"));
        let tls = [("--tls-ca", "ca.pem"), ("--tls-cert", &own), ("--tls-key", &key)];
        self.flags(&tls, "--root-token-file")
    }
}
