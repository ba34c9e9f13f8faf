//! Which hosts are members, and which generate the load.

use crate::args::HostsArgs;
use crate::error::Error;

/// Cluster sizes that are compared, as far as there are hosts.
const SIZES: [usize; 4] = [1, 3, 5, 7];

/// One host, as the command line names it.
#[derive(Clone, Debug, PartialEq)]
pub struct Named {
    pub destination: String,
    /// Where the other hosts reach it.
    pub address: String,
}

/// Finds the address of a destination of `ssh`.
pub type LookUp<'a> = &'a dyn Fn(&str) -> Result<String, Error>;

impl Named {
    fn new(text: &str, look_up: LookUp<'_>) -> Result<Named, Error> {
        let (destination, address) = match text.split_once('=') {
            Some((destination, address)) => (destination, address.to_owned()),
            None => (text, look_up(text)?),
        };
        Ok(Named { destination: destination.to_owned(), address })
    }
}

/// Which hosts do what.
pub struct Cast {
    /// The members of the largest cluster; a smaller one has the first of them.
    pub members: Vec<Named>,
    pub load: Vec<Named>,
    pub sizes: Vec<usize>,
}

impl Cast {
    pub fn new(args: &HostsArgs, look_up: LookUp<'_>) -> Result<Cast, Error> {
        let named = |hosts: &[String]| -> Result<Vec<Named>, Error> {
            hosts.iter().map(|host| Named::new(host, look_up)).collect()
        };
        let (members, load) = (named(&args.hosts)?, named(&args.load_hosts)?);
        let load = if load.is_empty() { members[members.len() - 1..].to_vec() } else { load };
        let sizes: Vec<usize> = match &args.sweep.nodes[..] {
            [] => SIZES.into_iter().filter(|size| *size <= members.len()).collect(),
            given => given.to_vec(),
        };
        match sizes.iter().find(|size| **size == 0 || **size > members.len()) {
            Some(size) => Err(Error::Usage(format!(
                "a cluster of {size} nodes needs that many --hosts, but got {}",
                members.len()
            ))),
            None => Ok(Cast { members, load, sizes }),
        }
    }

    /// Each host once: the members first.
    pub fn all(&self) -> Vec<Named> {
        let mut all = self.members.clone();
        let others = self.load.iter().filter(|host| !self.members.contains(host));
        all.extend(others.cloned());
        all
    }

    /// The indexes of the load hosts in [`Cast::all`].
    pub fn loaders(&self) -> Vec<usize> {
        let all = self.all();
        self.load.iter().filter_map(|load| all.iter().position(|host| host == load)).collect()
    }

    /// The hosts' neutral names in the results, in the order of [`Cast::all`].
    pub fn names(&self) -> Vec<String> {
        let members = (1..=self.members.len()).map(|number| format!("h{number}"));
        let others = self.all().len() - self.members.len();
        members.chain((1..=others).map(|number| format!("load{number}"))).collect()
    }
}
