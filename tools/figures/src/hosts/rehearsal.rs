//! `figures hosts --dry-run`: the commands that would run on the hosts, in order.
//!
//! They come from the functions that a real run uses. Repeated commands, such as status polls, are
//! listed once. The test with real hosts compares the two.

use super::cast::{Cast, Named};
use super::cluster::{self, HISTOGRAM, HISTORY, Scripts};
use super::remote::{self, end_script};
use super::{distance, floor};
use crate::args::HostsArgs;
use crate::local::runs::{Load, Settings};
use crate::matrix::Plan;
use crate::os::shell::{at, quoted};
use crate::results::loads::label;

/// The text so far.
pub struct Rehearsal<'a> {
    pub cast: &'a Cast,
    pub port: u16,
    preallocate_bytes: u64,
    text: String,
}

impl<'a> Rehearsal<'a> {
    pub fn new(cast: &'a Cast, port: u16, preallocate_bytes: u64) -> Self {
        Rehearsal { cast, port, preallocate_bytes, text: String::new() }
    }

    pub fn into_text(self) -> String {
        self.text
    }

    /// Adds the commands that survey the hosts and measure Loggos.
    pub fn loggos(&mut self, args: &HostsArgs, plan: &Plan) {
        self.survey(&args.remote_data);
        plan.nodes.iter().flat_map(|&nodes| plan.chosen(nodes)).for_each(|run| self.run(&run));
        for &nodes in plan.nodes.iter().filter(|size| **size >= 3 && args.kills > 0) {
            self.failover(nodes);
        }
        let addresses: Vec<&str> =
            self.cast.members.iter().map(|host| host.address.as_str()).collect();
        for &added in &args.rtt {
            self.title(&format!("{} between the members", label(added)));
            self.say_to(&self.cast.members, |index| {
                distance::delay_script(index, &addresses, added)
            });
            plan.at_distance().for_each(|run| self.run(&run));
            self.say_to(&self.cast.members, |_| remote::undo_script());
        }
    }

    pub fn title(&mut self, title: &str) {
        self.text.push_str(&format!("# {title}\n"));
    }

    pub fn say(&mut self, host: &Named, script: &str) {
        self.text.push_str(&format!("ssh {} {}\n", host.destination, quoted(script)));
    }

    /// A command on each host, by its index.
    pub fn say_to(&mut self, hosts: &[Named], script: impl Fn(usize) -> String) {
        hosts.iter().enumerate().for_each(|(index, host)| self.say(host, &script(index)));
    }

    fn survey(&mut self, parent: &str) {
        let hosts = self.cast.all();
        self.title("a session on each host; all other commands run in the folder that it makes");
        self.say_to(&hosts, |_| remote::session_script(parent));
        self.say_to(&hosts, |_| remote::copy_script(remote::BINARY));
        self.title("disks, and the way between each two hosts");
        for (index, host) in hosts.iter().enumerate() {
            let address = at(&host.address, self.port);
            self.say(host, &floor::examine_script());
            self.say(host, &floor::null_script(&address));
            for script in floor::link_scripts(&address) {
                self.say_to(&hosts[index + 1..], |_| script.clone());
            }
            self.say(host, &end_script("null"));
        }
    }

    fn found(&mut self, nodes: usize) -> Scripts {
        let (members, load) = (&self.cast.members[..nodes], &self.cast.load);
        let addresses = |hosts: &[Named]| hosts.iter().map(|host| host.address.clone()).collect();
        let scripts = Scripts::new(addresses(members), addresses(load), self.port);
        let bytes = self.preallocate_bytes;
        self.say_to(members, |index| scripts.format_and_serve(index, bytes));
        self.say(&load[0], &scripts.ask(cluster::INIT));
        self.say(&load[0], &scripts.ask(cluster::STATUS));
        scripts
    }

    fn run(&mut self, settings: &Settings) {
        let is_open = matches!(settings.load, Load::Rate { .. });
        let rate = if is_open { "; its --rate follows from the runs before" } else { "" };
        self.title(&format!("{}{rate}", settings.name()));
        let (scripts, load) = (self.found(settings.nodes), &self.cast.load);
        let agents = &load[..scripts.agent_count(settings)];
        self.say_to(agents, |index| scripts.start_agent(index));
        for script in [&scripts.load(settings), cluster::SAID, &scripts.ask(cluster::TAIL)] {
            self.say(&load[0], script);
        }
        self.say_to(agents, |_| end_script("agent"));
        self.collect_and_remove(settings.nodes);
    }

    /// What follows the load of any system.
    pub fn collect_and_remove(&mut self, nodes: usize) {
        self.say_to(&self.cast.members[..nodes], |_| cluster::USAGE.to_owned());
        self.say(&self.cast.load[0], &format!("cat {HISTOGRAM}"));
        self.say_to(&self.cast.members[..nodes], |_| cluster::remove_script());
    }

    fn failover(&mut self, nodes: usize) {
        self.title(&format!("a failover of {nodes} nodes, if the first one leads"));
        let scripts = self.found(nodes);
        let (leader, loader) = (&self.cast.members[0], &self.cast.load[0]);
        self.say(loader, &scripts.start_steady_load());
        self.say(leader, cluster::KILL);
        self.say(loader, cluster::AWAIT_LOAD);
        self.say(leader, &cluster::serve_script());
        self.say(loader, &format!("cat {HISTORY}"));
        self.say_to(&self.cast.members[..nodes], |_| cluster::remove_script());
    }
}
