//! Decodes the connections of clients and agents, to check that each `Welcome` and leader hint
//! names nodes rather than replicas. Clients would hide a wrong id by trying other addresses.

use std::collections::BTreeMap;

use loggos_base::{GroupId, NodeId};
use loggos_io::{ConnId, Event};
use loggos_protocol::{
    FrameDecoder, HelloReply, Response, decode_hello_reply, decode_response, decode_routed_hello,
};

use super::checks::{Checker, ensure};
use super::counts::Count;
use super::plan::address;
use crate::checks::Violation;
use crate::machines::network::{Chunk, NetCommand};
use crate::parts::host::host_at;

struct Connection {
    /// The node that the hello names, or else the one that was dialled.
    node: NodeId,
    /// Known once the hello has been sent.
    group: Option<GroupId>,
    replies: FrameDecoder,
}

#[derive(Default)]
pub(super) struct Hints(BTreeMap<ConnId, Connection>);

impl Hints {
    pub(super) fn on_command(&mut self, command: &NetCommand) {
        match command {
            NetCommand::Connect(conn, address) => {
                let (endpoint, _) = host_at(*address);
                let (node, replies) = (NodeId(endpoint.0 + 1), FrameDecoder::plain());
                self.0.insert(*conn, Connection { node, group: None, replies });
            }
            NetCommand::Send(conn, parts) => {
                let Some(new) = self.0.get_mut(conn).filter(|of| of.group.is_none()) else {
                    return;
                };
                let (mut decoder, mut bytes) = (FrameDecoder::plain(), parts[0].bytes());
                let frame = decoder.next(&mut bytes, &()).ok().flatten();
                let decoded = frame.and_then(|frame| decode_routed_hello(&frame).ok());
                let (hello, _, routing) = decoded.expect("a client's first write is its hello");
                (new.group, new.node) = (Some(hello.group), routing.to.unwrap_or(new.node));
            }
            NetCommand::Close(conn) => drop(self.0.remove(conn)),
            _ => {}
        }
    }

    pub(super) fn on_event(
        &mut self,
        event: &Event<Chunk>,
        checker: &mut Checker,
    ) -> Result<(), Violation> {
        let Event::Received { conn, chunk } = event else { return Ok(()) };
        let Some(Connection { node, group: Some(group), replies }) = self.0.get_mut(conn) else {
            return Ok(());
        };
        let (node, group, mut bytes) = (*node, *group, &chunk[..]);
        let garbled = |error| Violation::new("hints", format!("node {node} sends {error:?}"));
        while let Some(frame) = replies.next(&mut bytes, &()).map_err(garbled)? {
            let leader = match (decode_hello_reply(&frame), decode_response(&frame)) {
                (Ok(HelloReply::Welcome(welcome)), _) => {
                    let names_nodes = welcome.node == node
                        && welcome.members.iter().all(|(id, at)| *at == address(*id));
                    ensure!(names_nodes, "hints", "node {node}, group {group}: {welcome:?}");
                    welcome.leader
                }
                (_, Ok(Response::Failed { leader, .. })) => leader,
                _ => None,
            };
            if let Some(leader) = leader {
                checker.journal.count(Count::HintChecked);
                ensure!(
                    checker.group(group).has_run_on(leader),
                    "hints",
                    "node {node} says that node {leader} leads group {group}, which it never held"
                );
            }
        }
        Ok(())
    }
}
