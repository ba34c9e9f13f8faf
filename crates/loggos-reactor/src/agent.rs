//! The thread of a node's placement agent. It exists only once placement is on.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;

use loggos_io::Storage;
use loggos_node::placement::Keeper;
use loggos_placement::agent::{self, AgentOptions, Machine};
use loggos_sys::shared::{DirectStorage, random_u128};
use tokio::sync::oneshot;

use crate::RunError;

struct RealMachine(DirectStorage);

impl Machine for RealMachine {
    fn with_storage<T>(&mut self, work: impl FnOnce(&mut dyn Storage) -> T) -> T {
        work(&mut self.0)
    }

    fn free_bytes(&mut self) -> u64 {
        self.0.free_bytes().unwrap_or(0)
    }

    fn random(&mut self) -> u128 {
        random_u128().expect("the node has drawn random numbers before")
    }
}

/// Dropping this ends the thread and waits for it, which must precede unlocking the directory.
pub(crate) struct AgentThread {
    keeper: Mutex<Option<Keeper>>,
    running: std::sync::OnceLock<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl AgentThread {
    pub(crate) fn new(keeper: Keeper) -> AgentThread {
        AgentThread { keeper: Mutex::new(Some(keeper)), running: Default::default() }
    }

    /// Starts the thread, unless it has been started.
    pub(crate) fn start(&self, data: &Path, options: &AgentOptions) -> Result<(), RunError> {
        let keeper = self.keeper.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(keeper) = keeper else { return Ok(()) };
        let machine = RealMachine(DirectStorage::new(data).map_err(RunError::setup)?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let (runtime, options) = (runtime.map_err(RunError::Thread)?, options.clone());
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("loggos-agent".to_owned()).spawn(move || {
            runtime.spawn(agent::run(keeper, machine, options));
            drop(runtime.block_on(stopped));
            runtime.shutdown_background();
        });
        drop(self.running.set((stop, thread.map_err(RunError::Thread)?)));
        Ok(())
    }
}

impl Drop for AgentThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}
