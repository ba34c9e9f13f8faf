//! The directories in which a node accepts a tier.
//!
//! A tier's URL is a setting of the cluster. Without this limit, an administrator of the cluster
//! could make every node write wherever its user may.

use std::io;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use loggos_tier::{Environment, Pending, Store};

use super::Host;

/// Like [`Host`], but opens only the directories that a node's own settings allow.
#[derive(Clone, Debug)]
pub enum Directories {
    Any,
    /// These absolute paths, and the paths below them.
    Below(Arc<[PathBuf]>),
}

impl Directories {
    fn allows(&self, path: &Path) -> bool {
        let Directories::Below(roots) = self else { return true };
        roots
            .iter()
            .filter_map(|root| path.strip_prefix(root).ok())
            .any(|rest| rest.components().all(|component| component != Component::ParentDir))
    }
}

impl Environment for Directories {
    fn open(&self, url: &str) -> io::Result<Rc<dyn Store>> {
        match url.strip_prefix("file://") {
            Some(path) if !self.allows(path.as_ref()) => Err(io::Error::other(format!(
                "the node's settings do not allow this directory: start it with --tier-dir {path}"
            ))),
            _ => Host.open(url),
        }
    }

    fn sleep(&self, duration: Duration) -> Pending<'static, ()> {
        Host.sleep(duration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_cannot_leave_its_root() {
        let allowed = Directories::Below(["/mnt/tier".into()].into());
        for path in ["/mnt/tier", "/mnt/tier/", "/mnt//tier/a/./b"] {
            assert!(allowed.allows(path.as_ref()), "{path}");
        }
        for path in ["/mnt", "/mnt/tier2", "/mnt/tier/../etc", "/mnt/tier/a/../.."] {
            assert!(!allowed.allows(path.as_ref()), "{path}");
        }
    }
}
