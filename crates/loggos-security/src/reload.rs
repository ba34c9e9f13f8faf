//! Replaces the certificates of a running process when their files change, and warns before they
//! expire.
//!
//! Started by `serve` and `gateway`. Guarantee: invalid files never replace working certificates. A
//! certificate and its key are separate files, so they may briefly mismatch.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use loggos_protocol::CertificateStatus;
use loggos_tls::{Certificates, Destination, Pem, TlsError, TlsFiles};
use tracing::{info, warn};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_hours(6);
const DAY_S: u64 = 24 * 3600;
/// The log and the status warn this many days before a certificate expires.
const WARNING_DAYS: u64 = 30;

/// The status of the certificate that expires first, with a warning if that is soon.
pub fn certificate_status(certificates: &Certificates) -> Option<CertificateStatus> {
    let expiry = certificates.expiry()?;
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let warning = match expiry.time_s.checked_sub(now_s).map(|left_s| left_s / DAY_S) {
        None => {
            Some(format!("{expiry}, which has passed: new connections fail until it is replaced"))
        }
        Some(days) => {
            (days < WARNING_DAYS).then(|| format!("{expiry}, in {days} days: replace it"))
        }
    };
    let file = expiry.file.display().to_string();
    Some(CertificateStatus { file, expires_ms: expiry.time_s.saturating_mul(1000), warning })
}

/// A handle to the thread that watches the files. The thread ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Reloader {
    certificates: Certificates,
    wake: SyncSender<()>,
}

struct Watched {
    files: TlsFiles,
    /// The identity for which this process's certificate must be valid.
    own: Option<Destination>,
    pem: Pem,
}

impl Watched {
    fn load(&mut self, pem: Pem) -> Result<Certificates, TlsError> {
        let certificates = Certificates::parse(&self.files, &pem)?;
        self.own.clone().map(|own| certificates.check_own(own)).transpose()?;
        self.pem = pem;
        Ok(certificates)
    }

    fn reload(&mut self, certificates: &Certificates) -> Result<bool, TlsError> {
        let pem = self.files.read()?;
        let has_changed = pem != self.pem;
        if has_changed {
            certificates.replace(&self.load(pem)?);
        }
        Ok(has_changed)
    }

    fn watch(mut self, certificates: &Certificates, woken: &mpsc::Receiver<()>) {
        let (mut failures, mut warn_at) = (0u64, Instant::now());
        loop {
            if Instant::now() >= warn_at {
                warn_at = Instant::now() + WARNING_INTERVAL;
                if let Some(warning) = certificate_status(certificates).and_then(|of| of.warning) {
                    warn!("{warning}");
                }
            }
            let is_asked = match woken.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Disconnected) => return,
                result => result.is_ok(),
            };
            match self.reload(certificates) {
                Ok(false) if !is_asked => failures = 0,
                Ok(has_changed) => {
                    let expiry = certificates.expiry().map(tracing::field::display);
                    info!(has_changed, expiry, "the certificates were read again");
                    (failures, warn_at) = (0, Instant::now());
                }
                Err(error) => {
                    // Warn on the second failure, then once an hour. The first may be a brief
                    // mismatch between certificate and key.
                    if is_asked || failures % 3600 == 1 {
                        warn!(
                            "failed to reload the certificates, so the previous ones stay in use: \
                             {error}"
                        );
                    }
                    failures += 1;
                }
            }
        }
    }
}

impl Reloader {
    /// Loads the files, and starts a thread that watches them. If `own` is set, this process's
    /// certificate must be valid for that identity.
    ///
    /// # Errors
    /// When the files are unreadable or invalid, or the thread cannot be started.
    pub fn start(files: TlsFiles, own: Option<Destination>) -> io::Result<Reloader> {
        let mut watched = Watched { files, own, pem: Pem::default() };
        let loaded = watched.files.read().and_then(|pem| watched.load(pem));
        let certificates = loaded.map_err(io::Error::other)?;
        let ((wake, woken), shared) = (mpsc::sync_channel(1), certificates.clone());
        let thread = std::thread::Builder::new().name("loggos-tls".to_owned());
        thread.spawn(move || watched.watch(&shared, &woken))?;
        Ok(Reloader { certificates, wake })
    }

    /// The certificates, which are updated in place when the files change.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// Reads the files at once, and logs the result.
    pub fn reload(&self) {
        // Sending fails only if a reload is already pending.
        self.wake.try_send(()).ok();
    }
}
