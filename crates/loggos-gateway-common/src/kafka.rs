//! Kafka's topics and consumer groups as they are stored in logs, and the reports on them.
//!
//! An HTTP gateway serves these reports even in a process without a Kafka port. Requests,
//! rebalances and changes to topics are implemented in `loggos-kafka`.

pub mod group_report;
pub mod groups;
pub mod settings;
pub mod table;
pub mod topic_report;
pub mod topics;
pub mod wire;
