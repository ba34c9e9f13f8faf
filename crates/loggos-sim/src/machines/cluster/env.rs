//! The parts of the cluster that it lends to the clients for the duration of one call.

use super::checkers::Checkers;
use super::event::SimEvent;
use crate::machines::network::Network;
use crate::machines::node::SimNode;
use crate::machines::store::SimStore;
use crate::parts::coverage::Coverage;
use crate::parts::time::Schedule;
use crate::parts::trace::Trace;
use crate::plan::Plan;

/// The clients' view of the cluster. They can affect nodes only through the network.
pub(crate) struct ClientEnv<'a> {
    pub(super) plan: &'a Plan,
    pub(super) nodes: &'a [SimNode],
    pub(super) store: &'a SimStore,
    pub(super) schedule: &'a mut Schedule<SimEvent>,
    pub(super) network: &'a mut Network,
    pub(super) checkers: &'a mut Checkers,
    pub(super) coverage: &'a mut Coverage,
    pub(super) trace: &'a mut Trace,
}
