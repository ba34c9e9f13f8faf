//! The task that carries a node's errands to other groups: parcels of mail, and inquiries about
//! spread logs.
//!
//! Each errand runs by itself, so a group without a quorum delays no other. The courier keeps no
//! state: servers repeat lost errands, and receivers ignore repeated messages.

use std::time::Duration;

use loggos_client::{Client, ClientError, ClientOptions, ErrorCode, NodeId};
use loggos_node::server::{Board, Errand, Inquiry, InquiryReply};
use loggos_protocol::mail::MailRequest;
use loggos_protocol::placement::{ClusterMap, PlacementReply};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::debug;

/// The most errands that wait, and the most that run.
const ERRANDS_MAX: usize = 8192;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the courier, which runs until the result is dropped. Only a board's first courier gets
/// errands.
pub fn start(board: &Board, options: &ClientOptions) -> JoinSet<()> {
    let (sender, errands) = mpsc::channel(ERRANDS_MAX);
    board.set_courier(move |errand| sender.try_send(errand).is_ok());
    let options = ClientOptions { operation_timeout: REQUEST_TIMEOUT, ..options.clone() };
    let mut task = JoinSet::new();
    task.spawn(run(board.clone(), options, errands));
    task
}

async fn run(board: Board, options: ClientOptions, mut errands: mpsc::Receiver<Errand>) {
    let (node, mut running) = (board.identity().node, JoinSet::new());
    let mut known: Option<Courier> = None;
    while let Some(errand) = errands.recv().await {
        let map = board.map();
        let addresses = map.as_deref().map_or_else(|| board.member_addresses(), addresses);
        known.take_if(|courier| courier.addresses != addresses || courier.has_map != map.is_some());
        if known.is_none() {
            known = match map {
                Some(map) => Some(Courier::of_map(&map, node, &options)),
                None => Courier::of_members(addresses, &options).await.ok(),
            };
        }
        let Some(courier) = known.clone() else { continue };
        running.spawn(async move {
            if let Err(error) = courier.carry(errand).await {
                debug!(%error, "cannot reach another group");
            }
        });
        while running.try_join_next().is_some() {}
        if running.len() >= ERRANDS_MAX {
            running.join_next().await;
        }
    }
}

fn addresses(map: &ClusterMap) -> Vec<String> {
    map.nodes.iter().map(|node| node.address.clone()).collect()
}

#[derive(Clone)]
struct Courier {
    addresses: Vec<String>,
    has_map: bool,
    cluster: Client,
    /// Reaches this node's replicas, whether they lead or not.
    local: Client,
}

impl Courier {
    /// A courier for a cluster without placement, whose only errands are deliveries.
    async fn of_members(
        addresses: Vec<String>,
        options: &ClientOptions,
    ) -> Result<Courier, ClientError> {
        let cluster = Client::connect(&addresses, options.clone().for_control()).await?;
        Ok(Courier { addresses, has_map: false, local: cluster.clone(), cluster })
    }

    fn of_map(map: &ClusterMap, node: NodeId, options: &ClientOptions) -> Courier {
        // This node comes first, because it is known to run.
        let mut targets = map.clone();
        targets.nodes.sort_by_key(|other| other.id != node);
        let cluster = Client::of_map(&targets, &[], options.clone());
        targets.nodes.truncate(1);
        let pinned = ClientOptions { pin_to_targets: true, ..options.clone() };
        let local = Client::of_map(&targets, &[], pinned);
        Courier { addresses: addresses(map), has_map: true, cluster, local }
    }

    async fn carry(&self, errand: Errand) -> Result<(), ClientError> {
        match errand {
            Errand::Deliver { era, to, parcel } => {
                let (sender, receiver) =
                    (self.cluster.of_group(parcel.from), self.cluster.of_group(to));
                let reply = receiver.ask_mail(MailRequest::Deliver(era, parcel)).await;
                // An interrupted upgrade may have left the receiver at a lower feature level. The
                // parcel would then block its outbox, including any revocation behind it.
                if let Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) = reply {
                    return self.cluster.raise_group(to).await;
                }
                if let Some(PlacementReply::Received(count)) = reply? {
                    sender.ask_mail(MailRequest::Acknowledge(era, to, count)).await?;
                }
            }
            Errand::Inquire(Inquiry { number, home, holder, logs, is_linearizable, reply_to }) => {
                let asked = MailRequest::DescribeLogs(logs, is_linearizable);
                let reply = self.cluster.of_group(holder).ask_mail(asked).await?;
                if let Some(PlacementReply::Logs(logs)) = reply
                    && reply_to.send(InquiryReply { number, holder, logs }).is_ok()
                {
                    self.local.of_group(home).ask_mail(MailRequest::Wake).await?;
                }
            }
        }
        Ok(())
    }
}
