//! A log and a paced writer in each group. No append may fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_client::blocking::Client;
use loggos_client::{GroupId, LogConfig, LogId, Position, ReadOptions};

use super::history::History;
use super::{Cluster, paced_writer};

pub(crate) struct Load {
    /// The homes' logs in order, and then those of added groups.
    pub logs: Vec<(LogId, Arc<History>)>,
    writers: Vec<JoinHandle<Duration>>,
    stop: Arc<AtomicBool>,
}

impl Load {
    /// The names of the logs begin with `prefix`.
    pub(crate) fn start(cluster: &Cluster, prefix: &str, groups: u16, pause: Duration) -> Load {
        let client = cluster.client();
        let mut load = Load { logs: Vec::new(), writers: Vec::new(), stop: Arc::default() };
        for group in (0..groups).map(GroupId) {
            let mut names = (0..).map(|number| format!("{prefix}-{number}"));
            let name = names.find(|name| GroupId::of_log_name(name, groups) == group).unwrap();
            let log = client.create_log(&LogConfig::named(&name)).unwrap();
            load.write_to(&client, log, pause);
        }
        load
    }

    /// Creates spread logs until one lands in `group`, and writes to that too.
    pub(crate) fn spread_to(
        &mut self,
        client: &Client,
        prefix: &str,
        group: GroupId,
        pause: Duration,
    ) {
        let mut others = Vec::new();
        let log = super::wait_for("a spread log lands in the group", || {
            let config = LogConfig::named(&format!("{prefix}-spread-{group}-{}", others.len()));
            others.push(client.create_spread_log(&config).unwrap());
            others.pop_if(|log| log.group() == group)
        });
        self.write_to(client, log, pause);
        for other in others {
            client.delete_log(other).unwrap();
        }
    }

    fn write_to(&mut self, client: &Client, log: LogId, pause: Duration) {
        let (history, stop) = (Arc::new(History::default()), self.stop.clone());
        self.logs.push((log, history.clone()));
        self.writers.push(paced_writer(0, client.of_log(log), history, stop, pause));
    }

    /// The number of acknowledged appends in each group.
    pub(crate) fn acknowledged(&self) -> Vec<usize> {
        assert!(!self.writers.iter().any(JoinHandle::is_finished), "an append has failed");
        self.logs.iter().map(|(_, history)| history.appends().0).collect()
    }

    pub(crate) fn stop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.writers.drain(..).for_each(|writer| _ = writer.join().unwrap());
    }

    /// Stops the writers, and checks that each record is stored once, at its acknowledged position.
    pub(crate) fn check(&mut self, client: &Client) {
        self.stop();
        for (log, history) in &self.logs {
            let (client, mut records) = (client.of_log(*log), Vec::new());
            loop {
                let from = Position(records.len() as u64);
                let batch = client.read(from, ReadOptions::default()).unwrap();
                records.extend(batch.iter().map(|record| record.bytes.to_vec()));
                if records.len() as u64 >= batch.tail().0 {
                    break;
                }
            }
            history.check(&records).unwrap();
            assert!(!records.is_empty() && history.appends() == (records.len(), 0, 0));
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
