//! How much of each limit of a group is in use, for the status and the metrics.

use loggos_base::LogId;
use loggos_protocol::LimitStatus;
use loggos_protocol::transaction::IDS_LIMIT;

use super::kv::limit;
use super::state::StateMachine;
use super::tokens::TOKENS_MAX;

impl StateMachine {
    /// The usage of each limit that normal operation can reach.
    pub fn limits(&self) -> Vec<LimitStatus> {
        let (logs, (sessions, _)) = (self.logs(), self.sessions());
        let producers = self.producers();
        let mut limits = vec![
            limit("logs", logs.count() as u64, logs.count_max(self.feature_level()) as u64),
            limit("log_numbers", logs.numbers_used().into(), LogId::WITHIN_GROUP_MAX.into()),
            limit("sessions", sessions as u64, self.session_table().count_max() as u64),
            limit("access_tokens", self.tokens().count() as u64, TOKENS_MAX as u64),
            limit("producers", producers.count() as u64, producers.limits.count_max as u64),
        ];
        if let Some(home) = self.coordinator() {
            let tables =
                [(IDS_LIMIT, home.usage()), ("transaction_ranges", logs.transactions().usage())];
            limits.extend(tables.map(|(name, (used, max))| limit(name, used as u64, max as u64)));
        }
        limits.extend(self.keys().limits());
        limits
    }
}
