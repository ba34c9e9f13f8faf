//! Why a ring cannot be set up. Each message says what to change.

use std::io;

use super::host::explain_ring_error;
use crate::shared::kernel::KernelVersion;

#[derive(Debug, thiserror::Error)]
pub enum UringError {
    #[error("Linux {found} is too old: io_uring as used here needs {needed} or newer")]
    KernelTooOld {
        /// The version of the running kernel.
        found: KernelVersion,
        /// The oldest kernel that works.
        needed: KernelVersion,
    },
    /// The kernel refuses io_uring to this process.
    #[error("io_uring is not available: {advice} ({source})")]
    Denied {
        /// The likely cause and the remedy.
        advice: String,
        source: io::Error,
    },
    /// A ring was made, but operations are missing (a filter, or an unusual kernel).
    #[error("io_uring lacks the operations {names}: use an unrestricted kernel 6.1 or newer")]
    OpcodesMissing {
        /// The missing operations, separated by commas.
        names: String,
    },
    /// The kernel rejects setup flags that every supported version should accept.
    #[error("the kernel refuses the ring's flags: io_uring as used here needs Linux 6.1 or newer")]
    FlagsRefused,
    /// A step after making the ring failed.
    #[error("io_uring cannot be set up ({step}): {advice} ({source})")]
    Setup {
        step: &'static str,
        /// The likely cause and the remedy.
        advice: String,
        source: io::Error,
    },
    #[error("io_uring failed its self-test: {0}")]
    SelfTest(String),
    #[error("cannot use the data directory {path}: {source}")]
    DataDir { path: String, source: io::Error },
}

impl UringError {
    /// Returns a function that wraps the I/O error of this setup step.
    pub(super) fn setup(step: &'static str) -> impl FnOnce(io::Error) -> UringError {
        move |source| UringError::Setup { step, advice: explain_ring_error(&source), source }
    }

    /// Whether the kernel lacks io_uring, or a filter forbids it for this process. Any other error
    /// is either temporary or a problem in Loggos.
    pub fn is_unsupported(&self) -> bool {
        match self {
            UringError::KernelTooOld { .. } | UringError::OpcodesMissing { .. } => true,
            UringError::Denied { source, .. } | UringError::Setup { source, .. } => {
                matches!(source.raw_os_error(), Some(libc::EPERM | libc::EACCES | libc::ENOSYS))
            }
            _ => false,
        }
    }

    /// Whether io_uring is permanently unusable here. A shortage of memory or descriptors is not
    /// permanent, and may be over by the next attempt.
    pub fn is_lasting(&self) -> bool {
        match self {
            UringError::Denied { source, .. } | UringError::Setup { source, .. } => !matches!(
                source.raw_os_error(),
                Some(libc::ENOMEM | libc::EMFILE | libc::ENFILE | libc::EAGAIN)
            ),
            UringError::DataDir { .. } => false,
            UringError::KernelTooOld { .. }
            | UringError::OpcodesMissing { .. }
            | UringError::FlagsRefused
            | UringError::SelfTest(_) => true,
        }
    }

    pub(super) fn is_lack_of_memory(&self) -> bool {
        match self {
            UringError::Denied { source, .. } | UringError::Setup { source, .. } => {
                source.raw_os_error() == Some(libc::ENOMEM)
            }
            _ => false,
        }
    }
}
