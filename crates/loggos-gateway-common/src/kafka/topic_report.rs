//! Reports topics with their partitions, settings and lag, for the command line and the HTTP API.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_client::{Client, ClientError, Token};
use serde::Serialize;

use crate::kafka::group_report::GroupReport;
use crate::kafka::settings::OF_TOPICS;
use crate::kafka::topics::{self, Topic};

/// A topic with its partitions, settings and consumers.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = KafkaTopic))]
pub struct TopicReport {
    /// The name that Kafka's clients use.
    pub name: String,
    /// The number of retained records in all partitions.
    pub records: u64,
    /// The size of those records, as retention counts it.
    pub bytes: u64,
    /// The partitions, sorted by number.
    #[cfg_attr(feature = "schema", schema(inline))]
    pub partitions: Vec<TopicPartition>,
    /// The settings that were given a value for this topic.
    pub settings: BTreeMap<String, String>,
    /// The other settings that were given a value, as a default for all topics.
    pub inherited_settings: BTreeMap<String, String>,
    /// Each consumer group's lag in this topic.
    pub lag_by_group: BTreeMap<String, u64>,
}

/// The records that one partition retains.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TopicPartition {
    /// The partition's number within its topic, from 0.
    pub partition: i32,
    /// The name of the log that stores it.
    pub log: String,
    /// The offset of the oldest record.
    pub start_offset: u64,
    /// The offset that the next record will get.
    pub end_offset: u64,
    /// The size of the records, as retention counts it.
    pub bytes: u64,
}

/// A topic whose partitions have not been read yet.
#[derive(Debug)]
pub struct ListedTopic(Arc<Topic>);

/// Lists the topics in which `token` may see at least one partition, sorted by name. Without a
/// token, lists all topics.
///
/// # Errors
/// If the cluster does not answer, or the client may not read the logs under
/// `loggos/kafka/`.
pub async fn list(client: &Client, token: Option<&Token>) -> Result<Vec<ListedTopic>, ClientError> {
    let mut topics = topics::read_all(client).await?;
    topics.retain(|topic| token.is_none_or(|token| topic.log_names().any(|log| token.sees(&log))));
    Ok(topics.into_iter().map(ListedTopic).collect())
}

impl ListedTopic {
    /// The topic's name, as Kafka clients see it.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Builds the topic's report from the partitions that `token` may see. Consumer lag comes from
    /// `groups`.
    ///
    /// # Errors
    /// If the cluster does not answer.
    pub async fn report(
        &self,
        client: &Client,
        token: Option<&Token>,
        groups: &[GroupReport],
    ) -> Result<TopicReport, ClientError> {
        let Topic { name, settings, inherited, .. } = &*self.0;
        let mut logs = topics::read_partitions(client, &self.0).await?;
        logs.retain(|_, log| token.is_none_or(|token| token.sees(&log.name)));
        let partitions = Vec::from_iter(logs.into_iter().map(|(partition, log)| TopicPartition {
            partition,
            start_offset: log.first,
            end_offset: log.tail,
            bytes: log.bytes,
            log: log.name,
        }));
        let shows = token.is_none_or(|of| partitions.iter().any(|it| of.sees_settings(&it.log)));
        let shown = if shows { OF_TOPICS } else { &[] };
        let own = shown.iter().filter(|it| settings.is_set(it));
        let others = shown.iter().filter(|it| inherited.is_set(it) && !settings.is_set(it));
        let lags = groups.iter().filter_map(|group| {
            let (_, lag) = group.lag_by_topic().find(|(topic, _)| topic == name)?;
            Some((group.name.clone(), lag))
        });
        Ok(TopicReport {
            name: name.clone(),
            records: partitions.iter().map(|it| it.end_offset - it.start_offset).sum(),
            bytes: partitions.iter().map(|it| it.bytes).sum(),
            partitions,
            settings: own.map(|it| (it.name.into(), settings.get(it).into())).collect(),
            inherited_settings: others
                .map(|it| (it.name.into(), inherited.get(it).into()))
                .collect(),
            lag_by_group: lags.collect(),
        })
    }
}
