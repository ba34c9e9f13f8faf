//! The threads of a node's placement agent and its courier. Each exists only once it is needed.

use std::path::Path;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;

use loggos_io::Storage;
use loggos_node::placement::Keeper;
use loggos_node::server::Board;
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

/// A thread that runs one task. Dropping this ends the thread and waits for it.
struct TaskThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl TaskThread {
    fn start(
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<TaskThread, RunError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let (runtime, (stop, stopped)) = (runtime.map_err(RunError::Thread)?, oneshot::channel());
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            runtime.spawn(task);
            drop(runtime.block_on(stopped));
            runtime.shutdown_background();
        });
        Ok(TaskThread(Some((stop, thread.map_err(RunError::Thread)?))))
    }
}

impl Drop for TaskThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

/// This must be dropped before the directory is unlocked.
pub(crate) struct AgentThread {
    keeper: Mutex<Option<Keeper>>,
    agent: OnceLock<TaskThread>,
    courier: Mutex<Option<TaskThread>>,
}

impl AgentThread {
    pub(crate) fn new(keeper: Keeper) -> AgentThread {
        let (agent, courier) = Default::default();
        AgentThread { keeper: Mutex::new(Some(keeper)), agent, courier }
    }

    /// Starts the agent, unless it has been started. It brings a courier along.
    pub(crate) fn start(&self, data: &Path, options: &AgentOptions) -> Result<(), RunError> {
        let keeper = self.keeper.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(keeper) = keeper else { return Ok(()) };
        let machine = RealMachine(DirectStorage::new(data).map_err(RunError::setup)?);
        let task = agent::run(keeper, machine, options.clone());
        drop(self.agent.set(TaskThread::start("loggos-agent", task)?));
        Ok(())
    }

    /// Starts a courier without an agent, unless that has been done.
    pub(crate) fn start_courier(
        &self,
        board: &Board,
        options: &AgentOptions,
    ) -> Result<(), RunError> {
        let mut thread = self.courier.lock().unwrap_or_else(PoisonError::into_inner);
        if thread.is_none() {
            let (board, options) = (board.clone(), options.client.clone());
            let task = async move {
                _ = loggos_placement::courier::start(&board, &options).join_next().await
            };
            *thread = Some(TaskThread::start("loggos-courier", task)?);
        }
        Ok(())
    }
}
