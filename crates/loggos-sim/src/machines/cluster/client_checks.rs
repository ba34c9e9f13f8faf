//! Checks how nodes serve the simulated clients: replies, pushes, reads and closed connections.
//!
//! Called around each step of a client, and when a node closes a connection. `refusals` defines the
//! causes that excuse an error or a delay.

use loggos_base::{NodeId, Position};
use loggos_io::ConnId;

use super::env::ClientEnv;
use super::refusals::{self, PUSH_MAX, RefusalContext};
use crate::checks::Violation;
use crate::machines::client::{AwaitedPush, AwaitedRead, SimClient};
use crate::machines::network::Network;
use crate::model::Decision;
use crate::parts::coverage::Check;
use crate::parts::history::Request;
use crate::plan::Plan;

/// Checks the replies that clients of a group got since the last call.
pub(super) fn check_replies(env: &mut ClientEnv<'_>, group: usize) -> Result<(), Violation> {
    let followers_max = env.plan.environment.limits.server.followers_max;
    for reply in env.checkers[group].take_replies(env.coverage)? {
        let Decision::Refused { code, detail } = reply.decided else { continue };
        let checker = &env.checkers[group];
        let (has_log, was_first) = match reply.request {
            Request::Read(log, _) | Request::Follow(log) => {
                (checker.has_log(log), checker.was_first(log, Position(detail)))
            }
            _ => (false, false),
        };
        let is_of_tier = detail == loggos_protocol::tier::ERROR_DETAIL;
        let misread_at = env.store.misread_at(reply.node).filter(|_| is_of_tier);
        let had_no_room = env.nodes.iter().any(refusals::had_no_room);
        let context =
            RefusalContext { group, has_log, was_first, followers_max, misread_at, had_no_room };
        let has_cause = refusals::check(&reply, code, &env.nodes[reply.node], &context)?;
        env.coverage.add(Check::RefusalJustified, u64::from(has_cause));
    }
    Ok(())
}

/// Checks that a subscriber does not wait too long for a record that its node could push.
pub(super) fn check_push(
    env: &mut ClientEnv<'_>,
    index: usize,
    client: &mut SimClient,
) -> Result<(), Violation> {
    let now = env.schedule.now();
    let Some(push) = client.awaited_push() else { return Ok(()) };
    let AwaitedPush { node, conn, connected_at, log, next } = push;
    let group = index % env.plan.groups;
    let sender = &env.nodes[node];
    let is_due = refusals::is_prompt(sender, group, connected_at, now)
        && env.network.is_calm()
        && !env.network.is_silenced(conn)
        && env.network.is_connected(sender.host(), env.plan.client_host(index))
        && sender.process().is_some_and(|process| {
            let logs = process.group(group).node().machine().logs();
            let is_tiered = logs.first_local(log).is_some_and(|first| next < first);
            logs.tail(log).is_some_and(|tail| tail > next)
                && !(is_tiered && env.store.was_slow_within(PUSH_MAX, now))
        });
    let id = sender.id();
    let waits = client.note_push_due(is_due.then_some(now));
    if waits.is_none_or(|since| now.since(since) <= PUSH_MAX) {
        env.coverage.add(Check::PushAwaited, u64::from(is_due));
        return Ok(());
    }
    let text = format!("client {} waits for record {next} of log {log}", index + 1);
    let text = format!("{text}, which node {id} has had for more than {PUSH_MAX:?}");
    Err(Violation::new("pushes", text))
}

/// Checks that a client's linearizable reads are answered in time, unless a fault excuses the
/// delay.
pub(super) fn check_read(
    env: &mut ClientEnv<'_>,
    index: usize,
    client: &SimClient,
) -> Result<(), Violation> {
    let now = env.schedule.now();
    let group = index % env.plan.groups;
    let read = client.awaited_read(env.checkers[group].history());
    let Some(AwaitedRead { node, conn, connected_at, sent_at }) = read else { return Ok(()) };
    let waits = now.since(sent_at);
    if waits < env.plan.core.election_timeout {
        return Ok(());
    }
    let (asked, host) = (&env.nodes[node], env.plan.client_host(index));
    let is_undisturbed = refusals::has_fast_hosts(env.plan)
        && refusals::is_prompt(asked, group, connected_at, now)
        && refusals::has_no_pending_replies(asked, group, sent_at, now)
        && env.network.is_calm()
        && env.network.is_idle(conn)
        && !env.network.was_corrupted(conn)
        && env.network.was_clear_since(host, asked.host(), sent_at)
        && env.network.was_clear_since(asked.host(), host, sent_at);
    if !is_undisturbed {
        return Ok(());
    }
    if waits <= refusals::read_max(env.plan) {
        env.coverage.hit(Check::ReadAwaited);
        return Ok(());
    }
    let text = format!("node {} has not answered a linearizable read", asked.id());
    let text = format!("{text} of client {} for {waits:?}, and nothing delays it", index + 1);
    Err(Violation::new("reads", text))
}

/// Checks that a node never closes an established client connection, unless the network has
/// corrupted it.
pub(super) fn check_close(
    plan: &Plan,
    network: &Network,
    clients: &[SimClient],
    id: NodeId,
    conn: ConnId,
) -> Result<(), Violation> {
    let Some((host, other)) = network.other_end(conn) else { return Ok(()) };
    let Some(client) = usize::from(host.0).checked_sub(plan.nodes) else { return Ok(()) };
    let is_served = clients.get(client).is_some_and(|client| client.is_served_by(other));
    if is_served && !network.was_corrupted(conn) {
        let text = format!("node {id} ends the connection of client {}", client + 1);
        return Err(Violation::new("refusals", text));
    }
    Ok(())
}
