//! The real stores of a tier, and the threads on which a node talks to them.

#[cfg(feature = "object-storage")]
mod bucket;
mod directories;
mod folder;
mod threads;

use std::io;
use std::rc::Rc;
use std::time::Duration;

use loggos_tier::{Environment, Pending, Store};

pub use directories::Directories;
pub use threads::TierThreads;

/// The object that marks a store as a tier.
pub const OWNER: &str = "owner";

/// Gives the tier real stores and a real clock. It must be used within a tokio runtime.
pub struct Host;

/// Opens a store for a command, which unlike a node can wait for throttling to end.
pub fn open_without_deadline(url: &str) -> io::Result<Rc<dyn Store>> {
    #[cfg(feature = "object-storage")]
    if !url.starts_with("file://") {
        return Ok(Rc::new(bucket::Bucket::at(url, false)?));
    }
    Host.open(url)
}

impl Environment for Host {
    fn open(&self, url: &str) -> io::Result<Rc<dyn Store>> {
        match url.strip_prefix("file://") {
            Some(path) => Ok(Rc::new(folder::Folder::at(path.into()))),
            #[cfg(feature = "object-storage")]
            None => Ok(Rc::new(bucket::Bucket::at(url, true)?)),
            #[cfg(not(feature = "object-storage"))]
            None => {
                Err(io::Error::other("the node needs a build with `--features object-storage`"))
            }
        }
    }

    fn sleep(&self, duration: Duration) -> Pending<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}
