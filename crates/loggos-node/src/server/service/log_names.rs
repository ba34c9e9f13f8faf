//! Creates, finds and lists logs at the home of their names, wherever the logs themselves are.

use loggos_base::{Action, DEFAULT_LOG_NAME, GroupId, Instant, LogConfig, LogId, Position, Token};
use loggos_protocol::internal_logs::{is_internal, is_per_group};
use loggos_protocol::mail::MailChange;
use loggos_protocol::placement::{ClusterMap, FEATURE_LEVEL, PlacementReply};
use loggos_protocol::transaction::TransactionReply;
use loggos_protocol::{LogStatus, RECORD_BYTES_MAX};
use loggos_state::{BatchView, Command, CommandKind, LogState};

use super::Server;
use super::mail::Proposal;
use crate::node::RequestHandle;
use crate::server::access::denied;
use crate::server::append_checks::check_level;
use crate::server::authorizer::Caller;
use crate::server::commands::invalid_argument;
use crate::server::error::RequestError;
use crate::server::lookups::{Lookup, Purpose};
use crate::wire::{ErrorCode, Request, RequestId, Response};

/// The maximum number of logs in one reply. Their numbers also fit one request to a holder.
const LOGS_LISTED_MAX: usize = 1024;

fn must_stay(name: &str) -> bool {
    name == DEFAULT_LOG_NAME || name.starts_with("loggos/") || is_internal(name)
}

fn is_mostly_silent(map: &ClusterMap, group: GroupId) -> bool {
    let voters = &map.groups[usize::from(group.0)].nodes;
    let silent = voters.iter().filter(|id| map.node(**id).is_some_and(|node| node.is_silent));
    silent.count() > voters.len().saturating_sub(1) / 2
}

/// The groups that may get a new log. If there are none, the log stays at home.
fn candidates(map: &ClusterMap, name: &str, is_spread: bool) -> Vec<GroupId> {
    let mut groups = Vec::from_iter(map.log_groups());
    if must_stay(name) || groups.len() <= usize::from(map.homes) {
        return Vec::new();
    }
    groups.retain(|group| !is_mostly_silent(map, *group));
    if groups.is_empty() {
        return groups;
    }
    let count = groups.len();
    let start = |key: &str| usize::from(GroupId::of_log_name(key, count as u16).0);
    if let Some((topic, number)) =
        name.strip_prefix("kafka/").and_then(|rest| rest.rsplit_once('/'))
        && let Ok(partition) = number.parse::<usize>()
    {
        return vec![groups[(start(&format!("kafka/{topic}/0")) + partition % count) % count]];
    }
    if !(is_spread || map.settings.spreads_logs || name.starts_with("s2/")) {
        return Vec::new();
    }
    // The first candidate wins a tie, so it must not be the same for all homes.
    groups.rotate_left(start(name));
    groups
}

impl Server {
    /// The id of the log to which this name points.
    pub(super) fn spread_log(&self, name: &str) -> Option<LogId> {
        self.node.machine().pointer(name)?.id()
    }

    fn candidates_for(&self, name: &str, is_spread: bool) -> Vec<GroupId> {
        let map = self.node.map().filter(|_| self.node.feature_level() >= FEATURE_LEVEL);
        map.map(|map| candidates(map, name, is_spread)).unwrap_or_default()
    }

    /// After `recover`, an unknown name may belong to a log whose pointer this home has lost.
    fn check_name_settled(&self, name: &str) -> Result<(), RequestError> {
        let Some(group) = self.unannounced_groups().next() else { return Ok(()) };
        let (machine, own) = (self.node.machine(), self.postmark());
        let is_known = machine.logs().find(name).is_some() || self.spread_log(name).is_some();
        if is_known || own.group >= own.control || must_stay(name) || is_per_group(name) {
            return Ok(());
        }
        let text = format!("group {group} has yet to announce its logs after `recover`");
        Err(RequestError::new(ErrorCode::Overloaded, text))
    }

    // ---- creating ---------------------------------------------------------------------------

    /// Applies the checks and the audit of an ordinary creation.
    pub(super) fn create_spread_log(
        &mut self,
        caller: Caller,
        config: LogConfig,
    ) -> Result<(), RequestError> {
        let ordinary = Request::CreateLog {
            request: RequestId(caller.handle.request),
            name: &config.name,
            record_bytes_max: config.record_bytes_max,
            retention: config.retention,
        };
        self.numbers.check(&ordinary)?;
        self.authorize(caller, &ordinary)?;
        self.create_log(caller, config, true)
    }

    pub(super) fn create_log(
        &mut self,
        Caller { handle, principal, now }: Caller,
        config: LogConfig,
        is_spread: bool,
    ) -> Result<(), RequestError> {
        config.validate().map_err(invalid_argument)?;
        if config.record_bytes_max as usize > RECORD_BYTES_MAX {
            let level = self.limits.batches_feature_level;
            check_level(&self.node, "a record limit above 1 MiB", level)?;
        }
        self.check_name_settled(&config.name)?;
        let (groups, token) = (self.candidates_for(&config.name, is_spread), principal.token());
        if groups.is_empty() {
            let block = config.encode();
            let create = Command::new(CommandKind::CreateLog, LogId(0), &block);
            self.node.submit(now, handle, &Command { token, ..create })?;
        } else {
            self.submit_mail((now, handle), token, MailChange::Create(config.clone(), groups))?;
        }
        self.mailroom.note(handle, Proposal::Creation(config.name));
        Ok(())
    }

    /// Creates the spread logs of a restore's checked values, and makes the client retry until they
    /// exist. The values' own creations then have no effect. Older programs expect every log at its
    /// home, and get that.
    pub(super) fn spread_restored_logs(
        &mut self,
        Caller { handle, principal, now }: Caller,
        values: &[&[u8]],
    ) -> Result<(), RequestError> {
        if self.node.map().is_none() || !self.clients.codecs(handle.conn).has_added_groups() {
            return Ok(());
        }
        self.node.gate().check_leader()?;
        let batches = values.iter().filter_map(|value| BatchView::parse(value).ok());
        let commands = batches.flat_map(|batch| batch.commands());
        let creations = commands.filter(|command| command.kind == CommandKind::CreateLog);
        let mut missing = 0_usize;
        for config in creations.filter_map(|command| LogConfig::decode(command.block)) {
            self.check_name_settled(&config.name)?;
            let machine = self.node.machine();
            if let Some(pointer) = machine.pointer(&config.name) {
                missing += usize::from(pointer.log.is_none());
                continue;
            }
            let groups = self.candidates_for(&config.name, false);
            let exists = machine.logs().find(&config.name).is_some();
            if groups.is_empty() || exists || !machine.has_room_for_pointer() {
                continue;
            }
            missing += 1;
            if self.node.gate().has_append_room() {
                let create = MailChange::Create(config, groups);
                self.submit_mail((now, RequestHandle::NOBODY), principal.token(), create)?;
            }
        }
        if missing == 0 {
            return Ok(());
        }
        self.post_parcels(now);
        let text = format!("{missing} logs are still being created in other groups");
        Err(RequestError::new(ErrorCode::Overloaded, text))
    }

    /// Answers the creation of a log that has a pointer already. Its holder may just have deleted
    /// it, and other clients may have seen that.
    pub(super) fn confirm_existing_log(
        &mut self,
        (now, handle): (Instant, RequestHandle),
        log: LogId,
        name: String,
    ) -> Result<(), RequestError> {
        let (purpose, found, wanted) = (Purpose::Create, Vec::new(), vec![(log, name)]);
        self.look_up(now, Lookup { handle, purpose, is_linearizable: true, found, wanted })
    }

    // ---- finding and listing ----------------------------------------------------------------

    pub(super) fn find_log(
        &mut self,
        (now, handle): (Instant, RequestHandle),
        name: String,
        is_linearizable: bool,
    ) -> Result<(), RequestError> {
        self.check_name_settled(&name)?;
        let at_home = self.node.machine().logs().find(&name);
        let found = Vec::from_iter(at_home.map(|(log, state)| self.log_status(log, state)));
        let wanted = Vec::from_iter(self.spread_log(&name).map(|log| (log, name.clone())));
        let purpose = Purpose::Find(name);
        self.look_up(now, Lookup { handle, purpose, is_linearizable, found, wanted })
    }

    /// Lists the names of this home or, for a backup, the logs that this group holds.
    pub(super) fn list_logs(
        &mut self,
        (now, handle): (Instant, RequestHandle),
        (after, logs_max): (&str, u32),
        is_linearizable: bool,
    ) -> Result<(), RequestError> {
        let Some(principal) = self.clients.principal(handle.conn) else { return Ok(()) };
        let token = self.authorizer.token_of(&self.node, principal)?;
        if logs_max == u32::MAX {
            if after.is_empty() {
                self.check_backup_client(handle.conn)?;
                let (slot, logs) = self.logs_for_backup(token);
                self.listing.begin((handle.conn, slot), logs, Vec::new());
            }
            let page = self.listing.page(handle.conn, after, LOGS_LISTED_MAX)?;
            self.respond_logs(handle, &page);
            return Ok(());
        }
        let count = match logs_max {
            0 => LOGS_LISTED_MAX,
            wanted => LOGS_LISTED_MAX.min(wanted as usize),
        };
        let mail = self.node.machine().mail();
        let at_home = self.held_logs(token, after).filter(|(_, state)| {
            mail.is_none_or(|mail| mail.postmark().other_home(&state.config.name).is_none())
        });
        let mut found =
            Vec::from_iter(at_home.take(count).map(|(log, state)| self.log_status(log, state)));
        let pointers = mail.into_iter().flat_map(|mail| mail.pointers().after(after));
        let visible = pointers.filter(|(name, _)| self.is_listed(token, name));
        let spread = visible.filter_map(|(name, pointer)| Some((pointer.id()?, name.clone())));
        let mut wanted = Vec::from_iter(spread.take(count));
        while found.len() + wanted.len() > count {
            if found.last().map(|log| &log.name) > wanted.last().map(|(_, name)| name) {
                found.pop();
            } else {
                wanted.pop();
            }
        }
        let Some((_, last)) = wanted.last().cloned() else {
            self.respond_logs(handle, &found);
            return Ok(());
        };
        let purpose = Purpose::List { last, logs_max };
        self.look_up(now, Lookup { handle, purpose, is_linearizable, found, wanted })
    }

    fn is_listed(&self, token: Option<&Token>, name: &str) -> bool {
        !name.starts_with(Token::AUDIT_PREFIX)
            && !self.numbers.is_homeless(name)
            && token.is_none_or(|token| token.sees(name))
    }

    /// The logs of this group that the token sees, and whose names sort after `after`.
    fn held_logs<'a>(
        &'a self,
        token: Option<&'a Token>,
        after: &'a str,
    ) -> impl Iterator<Item = (LogId, LogState<'a>)> {
        self.node.machine().logs().by_name_after(after).filter(move |(log, state)| {
            self.numbers.is_valid(*log) && self.is_listed(token, &state.config.name)
        })
    }

    /// The applied slot, and the logs that this group holds at that slot.
    pub(super) fn logs_for_backup(&self, token: Option<&Token>) -> (u64, Vec<LogStatus>) {
        let slot = self.node.watermarks().applied.0;
        let status = |(log, state)| LogStatus { slot: Some(slot), ..self.log_status(log, state) };
        (slot, self.held_logs(token, "").map(status).collect())
    }

    /// Answers a backup's request for a page of the logs and their undecided records.
    pub(super) fn list_with_undecided(
        &mut self,
        Caller { handle, principal, .. }: Caller,
        number: u64,
    ) -> Result<(), RequestError> {
        let token = self.authorizer.token_of(&self.node, principal)?;
        if let Some(token) = token.filter(|token| !token.permits(Action::Read, "*")) {
            return Err(denied(token, "read every log"));
        }
        if number == 0 {
            let ((slot, logs), mut undecided) = (self.logs_for_backup(token), Vec::new());
            let open = self.node.machine().logs().transactions();
            for &LogStatus { log, first, .. } in &logs {
                let ranges = open.undecided(LogId(log).within_group(), Position(first), usize::MAX);
                undecided.extend(ranges.iter().map(|of| (log, of.start.0.max(first)..of.end.0)));
            }
            self.listing.begin((handle.conn, slot), logs, undecided);
        }
        let page = self.listing.numbered_page(handle.conn, number, LOGS_LISTED_MAX)?;
        self.respond_transactions(handle, TransactionReply::Listing(page));
        Ok(())
    }

    /// Answers a courier's inquiry at the holder.
    pub(super) fn describe_guests(&mut self, handle: RequestHandle, logs: &[LogId]) {
        let held = self.node.machine().logs();
        let found = logs.iter().filter_map(|log| Some(self.log_status(*log, held.get(*log)?)));
        let reply = PlacementReply::Logs(found.take(LOGS_LISTED_MAX).collect());
        self.respond_placement(handle, reply);
    }

    fn look_up(&mut self, now: Instant, lookup: Lookup) -> Result<(), RequestError> {
        if lookup.wanted.is_empty() {
            return self.finish_lookup(now, lookup);
        }
        self.start_mail_timer();
        let (home, board) = (self.node.options().group, self.board.as_ref());
        let dispatch = |errand| board.is_some_and(|board| board.dispatch(errand));
        self.mailroom.lookups.start((now, home), lookup, dispatch)
    }

    /// Answers the lookups that have completed or timed out.
    pub(super) fn finish_lookups(&mut self, now: Instant) {
        while let Some(lookup) = self.mailroom.lookups.take_finished() {
            let handle = lookup.handle;
            if let Err(error) = self.finish_lookup(now, lookup) {
                self.clients.fail(handle.conn, RequestId(handle.request), error);
            }
        }
        while let Some((handle, error)) = self.mailroom.lookups.take_expired(now) {
            self.clients.fail(handle.conn, RequestId(handle.request), error);
        }
    }

    fn finish_lookup(&mut self, now: Instant, lookup: Lookup) -> Result<(), RequestError> {
        let Lookup { handle, purpose, is_linearizable, mut found, .. } = lookup;
        found.sort_by(|a, b| a.name.cmp(&b.name));
        match (purpose, found.first()) {
            (Purpose::Find(name), None) => {
                let text = format!("there is no log {name:?}");
                return Err(RequestError::new(ErrorCode::NoSuchLog, text));
            }
            (Purpose::Create, None) => {
                let text = "an earlier log with this name is still being deleted";
                return Err(RequestError::new(ErrorCode::Overloaded, text));
            }
            (Purpose::Create, Some(status)) => {
                let (request, log) = (RequestId(handle.request), LogId(status.log));
                let response = Response::LogCreated { request, log, created: false };
                self.clients.respond(handle.conn, &response);
            }
            // All logs of the page were deleted, but an empty page would end the listing.
            (Purpose::List { last, logs_max }, None) => {
                self.list_logs((now, handle), (last.as_str(), logs_max), is_linearizable)?;
            }
            (_, Some(_)) => self.respond_logs(handle, &found),
        }
        Ok(())
    }

    fn log_status(&self, log: LogId, state: LogState<'_>) -> LogStatus {
        LogStatus {
            log: self.numbers.for_clients(log).0,
            name: state.config.name.clone(),
            first: state.first.0,
            tail: state.tail.0,
            fence: state.fence.0,
            record_bytes_max: state.config.record_bytes_max,
            bytes: state.bytes,
            retention: state.config.retention,
            slot: None,
        }
    }

    fn respond_logs(&mut self, handle: RequestHandle, logs: &[LogStatus]) {
        let (request, json) = (RequestId(handle.request), serde_json::to_vec(logs));
        self.respond_json(handle.conn, request, json, |json| Response::LogsReply { request, json });
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::placement::{GroupPlacement, PlacedNode};

    use super::*;

    #[test]
    fn silent_groups_get_no_logs() {
        let nodes = vec![PlacedNode { is_silent: true, ..PlacedNode::default() }];
        let mut groups = vec![GroupPlacement::default(); 3];
        groups[2].nodes.push(nodes[0].id);
        let map = ClusterMap { homes: 1, nodes, groups, ..ClusterMap::default() };
        assert_eq!(candidates(&map, "own", true), [GroupId(0)]);
    }

    #[test]
    fn partitions_take_turns_and_internal_logs_stay_at_home() {
        let groups = vec![GroupPlacement::default(); 4];
        let map = ClusterMap { homes: 1, groups, ..ClusterMap::default() };
        let mut holders = [0, 1, 2].map(|at| candidates(&map, &format!("kafka/t/{at}"), false)[0]);
        holders.sort_unstable();
        assert_eq!(holders, [0, 2, 3].map(GroupId));
        assert_eq!(["s2/b/s", "own"].map(|name| candidates(&map, name, false).len()), [3, 0]);
        for name in ["default", "s2/catalog", "loggos/kafka/groups/1"] {
            assert!(candidates(&map, name, true).is_empty(), "{name}");
        }
        assert!(candidates(&ClusterMap { homes: 3, ..map }, "kafka/t/0", true).is_empty());
    }
}
