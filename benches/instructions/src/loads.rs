//! The loads whose instructions are counted.

use loggos_client::Position;

use crate::client::Client;
use crate::cluster::Cluster;

/// The number of appends in a run, and the most that a request carries when the log is filled.
const RUN: u32 = 64;

/// What each connection does in one round.
#[derive(Clone, Copy)]
enum Work {
    /// Sends requests with a number of appends each. An append is one record.
    Append { requests: u16, appends: u32 },
    /// Sends reads of a log that is small enough for the cache.
    ReadCache { requests: u16, records: u32 },
    /// Sends a read of records that have left the cache.
    ReadFiles { records: u32 },
    /// Waits in a long poll for a record that the first connection appends.
    Poll,
    /// Receives such a record through a subscription.
    Subscribe,
}

pub(crate) struct Load {
    pub(crate) name: &'static str,
    connections: usize,
    work: Work,
    /// The warm-up has as many.
    rounds: u32,
}

pub(crate) const LOADS: [Load; 11] = [
    Load::new("lone", 1, Work::Append { requests: 1, appends: 1 }, 1000),
    Load::new("connections", 256, Work::Append { requests: 1, appends: 1 }, 64),
    Load::new("pipelined", 4, Work::Append { requests: 64, appends: 1 }, 64),
    Load::new("runs", 4, Work::Append { requests: 1, appends: RUN }, 64),
    Load::new("read-lone", 1, Work::ReadCache { requests: 1, records: 1 }, 1000),
    Load::new("read-connections", 256, Work::ReadCache { requests: 1, records: 1 }, 64),
    Load::new("read-pipelined", 4, Work::ReadCache { requests: 64, records: 1 }, 64),
    Load::new("read-runs", 4, Work::ReadCache { requests: 1, records: RUN }, 64),
    Load::new("read-files", 1, Work::ReadFiles { records: 16 * RUN }, 16),
    Load::new("polls", 256, Work::Poll, 64),
    Load::new("subscribers", 256, Work::Subscribe, 64),
];

impl Load {
    const fn new(name: &'static str, connections: usize, work: Work, rounds: u32) -> Load {
        Load { name, connections, work, rounds }
    }

    /// Whether appends are counted, and not reads.
    pub(crate) fn is_of_appends(&self) -> bool {
        matches!(self.work, Work::Append { .. })
    }

    /// Warms up a cluster, and then runs the load with the turns of one replica counted. Returns
    /// the number of appends that this replica applied, or of reads that it answered.
    pub(crate) fn run(&self, counts_follower: bool) -> u64 {
        let mut cluster = Cluster::start(self.connections);
        self.prepare(&mut cluster);
        (0..self.rounds).for_each(|_| self.round(&mut cluster));

        let counted = if counts_follower { cluster.follower() } else { cluster.leader };
        cluster.counted = Some(counted);
        let done = |cluster: &mut Cluster| match self.work {
            Work::Append { .. } => cluster.applied_records(counted),
            _ => cluster.clients().map(|client| client.reads).sum(),
        };
        let (done_before, disk_reads_before) = (done(&mut cluster), cluster.disk_reads());
        (0..self.rounds).for_each(|_| self.round(&mut cluster));

        let (done, disk_reads) =
            (done(&mut cluster) - done_before, cluster.disk_reads() - disk_reads_before);
        match self.work {
            Work::ReadFiles { .. } => assert!(disk_reads >= done, "every read needs the files"),
            _ => assert_eq!(disk_reads, 0, "no read needs the files"),
        }
        done
    }

    fn prepare(&self, cluster: &mut Cluster) {
        match self.work {
            Work::Append { .. } | Work::Poll => {}
            Work::ReadCache { requests, records } => {
                (0..requests).for_each(|_| append(cluster, records));
            }
            // The warm-up reads the first third. The last third evicts the rest from the cache.
            Work::ReadFiles { records } => {
                (0..3 * self.rounds * records / RUN).for_each(|_| append(cluster, RUN));
            }
            Work::Subscribe => cluster.clients().for_each(Client::subscribe),
        }
    }

    fn round(&self, cluster: &mut Cluster) {
        for client in cluster.clients() {
            match self.work {
                Work::Append { requests, appends } => client.append(requests, appends),
                Work::ReadCache { requests, records } => {
                    client.position = Position(0);
                    (0..requests).for_each(|_| client.read(records, 0));
                }
                Work::ReadFiles { records } => client.read(records, 0),
                Work::Poll => client.read(1, 1000),
                Work::Subscribe => {}
            }
        }
        match self.work {
            Work::Poll => {
                cluster.await_polls();
                append(cluster, 1);
            }
            Work::Subscribe => append(cluster, 1),
            _ => cluster.await_answers(),
        }
    }
}

/// The first client appends this many records, which get a slot of their own.
fn append(cluster: &mut Cluster, records: u32) {
    cluster.clients().next().expect("there is a client").append(1, records);
    cluster.await_answers();
}
