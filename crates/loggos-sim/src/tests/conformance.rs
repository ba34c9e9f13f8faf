//! Runs the conformance tests of `io` ([`loggos_testkit::conformance`]) on the simulated disk,
//! network and clock.
//!
//! The loop is that of the simulator, for two hosts without servers: the commands of a turn are
//! carried out after it, and time passes only while a thread waits.

use std::net::SocketAddr;
use std::time::Duration;

use loggos_base::GroupId;
use loggos_base::limits::KIB;
use loggos_base::rng::Rng;
use loggos_io::{Event, Io, Net, Wait};
use loggos_testkit::conformance::{Fixture, PEER, ProcessEnd, SECOND};
use loggos_testkit::disk::{DiskOptions, SimDisk};

use crate::machines::clock::{Assumed, NodeClock};
use crate::machines::network::{Chunk, Delivery, NetEvent, NetOptions, Network, Port};
use crate::machines::sim_io::SimIo;
use crate::parts::coverage::Coverage;
use crate::parts::host::{HostId, address_of, name_of};
use crate::parts::time::{Schedule, Time};

loggos_testkit::conformance_tests!(Simulated);

/// Two hosts with a process each, and a third one whose process does not run.
struct Simulated {
    /// Scheduled network events. A `None` entry only advances the time.
    queue: Schedule<Option<NetEvent>>,
    net: Network,
    coverage: Coverage,
    /// Each host's I/O, which is `None` only during [`Fixture::restart`].
    ios: [Option<SimIo>; 2],
    clock: NodeClock,
    rng: Rng,
}

const HOSTS: usize = 3;

fn host_of(thread: usize) -> usize {
    usize::from(thread == PEER)
}

fn group_of(thread: usize) -> GroupId {
    GroupId(u16::from(thread == SECOND))
}

impl Simulated {
    fn io_of(&mut self, host: usize) -> &mut SimIo {
        self.ios[host].as_mut().expect("it runs")
    }

    /// Submits the hosts' queued disk and network operations.
    fn carry_out(&mut self) {
        let now = self.queue.now();
        for host in 0..self.ios.len() {
            let io = self.io_of(host);
            io.end_turn(now);
            for command in io.port.take_commands() {
                self.net.command(&mut self.queue, HostId(host as u16), command);
            }
        }
        self.deliver();
    }

    fn deliver(&mut self) {
        for Delivery { host, event } in self.net.take_deliveries() {
            self.io_of(usize::from(host.0)).inbox.push(event);
        }
    }

    /// Advances to the next event, but not beyond `until`.
    fn go_on(&mut self, until: Time) {
        let completions =
            self.ios.iter().flatten().filter_map(|io| io.disk.next_completion_at().map(|at| at.0));
        let next = completions.min().map_or(until, |at| until.min(Time(at)));
        self.queue.at(next, None);
        if let Some(Some(event)) = self.queue.pop() {
            self.net.on_event(&mut self.queue, event, &mut self.coverage);
            self.deliver();
        }
    }
}

impl Fixture for Simulated {
    type Io = SimIo;
    const WORLDS: u64 = 12;
    const PATH_BYTES_MAX: usize = 300 * KIB;

    fn new(world: u64) -> Simulated {
        let mut rng = Rng::new(world);
        let options = NetOptions {
            latency_min: Duration::from_micros(10),
            latency_max: Duration::from_micros([20, 400][world as usize % 2]),
            chunk_max: [700, 1448, 32 * KIB][world as usize % 3],
            capacity: [4 * KIB, 128 * KIB][world as usize / 2 % 2],
            send_timeout: Duration::from_secs(10),
            loss_ppm: 0,
            refuse_ppm: 0,
            bytes_per_s: 0,
            distance_max: Duration::ZERO,
            flips_ppm: 0,
        };
        let assumed = Assumed { drift_ppm_max: 0, lease: Duration::ZERO };
        let clock = NodeClock::new(Time::default(), rng.below(1 << 40), assumed);
        let io = |host| {
            // The rule against overwriting acknowledged bytes applies only to the log.
            let options = DiskOptions { check_overwrites: false, ..DiskOptions::default() };
            let disk = SimDisk::new(world, options);
            Some(SimIo::new(disk, Port::new(HostId(host)), clock.read(Time::default())))
        };
        let ios = [io(0), io(1)];
        let net = Network::new(options, HOSTS, HOSTS, world, world);
        let (queue, coverage) = (Schedule::default(), Coverage::default());
        Simulated { queue, net, coverage, ios, clock, rng }
    }

    fn io(&mut self, thread: usize) -> &mut SimIo {
        let io = self.io_of(host_of(thread));
        io.group = group_of(thread);
        io
    }

    fn turn(&mut self, thread: usize, wait: Wait, events: &mut Vec<Event<Chunk>>) {
        let before = events.len();
        let until = match wait {
            Wait::No => self.queue.now(),
            Wait::AtMost(span) => self.queue.now() + span,
        };
        loop {
            self.carry_out();
            let now = self.queue.now();
            let reading = self.clock.read(now);
            let io = self.io(thread);
            io.begin_turn(now, reading);
            io.turn(wait, events).expect("it does not fail");
            if events.len() > before || now >= until {
                return;
            }
            self.go_on(until);
        }
    }

    fn listen(&mut self, thread: usize) -> SocketAddr {
        let host = HostId(host_of(thread) as u16);
        self.net.set_listening(host, true);
        self.io(thread).listen(address_of(host)).expect("it listens where it is told to")
    }

    fn address_of_nobody(&mut self) -> SocketAddr {
        address_of(HostId(2))
    }

    fn known_name(&self) -> String {
        name_of(HostId(0))
    }

    fn wake(&mut self, thread: usize) {
        self.io(thread).woken.insert(group_of(thread));
    }

    fn restart(&mut self, end: ProcessEnd) {
        self.carry_out();
        let SimIo { mut disk, mut port, .. } = self.ios[0].take().expect("it runs");
        match end {
            ProcessEnd::Killed => disk.kill(&mut self.rng),
            ProcessEnd::PowerLost => disk.power_loss(&mut self.rng),
        }
        self.net.process_ended(&mut self.queue, HostId(0));
        port.reset();
        self.ios[0] = Some(SimIo::new(disk, port, self.clock.read(self.queue.now())));
    }
}
