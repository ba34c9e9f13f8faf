//! Kafka's topics and consumer groups, as far as the caller's token covers them.

use std::future::ready;

use futures_util::stream::{self, BoxStream, StreamExt};
use loggos_client::ClientError;
use loggos_gateway_common::kafka::group_report::GroupReport;
use loggos_gateway_common::kafka::topic_report::{self, TopicReport};
use serde::{Deserialize, Serialize};

use crate::common::body::{JsonReply, SortedJson};
use crate::common::error::ApiError;
use crate::common::request::InQuery;
use crate::common::request_caller::Caller;

const ITEMS_DEFAULT: usize = 100;
const ITEMS_MAX: usize = 1000;
/// A page takes no further item once it has this many partitions and members.
const PAGE_ROWS_MAX: usize = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct ListQuery {
    /// List only those whose names sort after this one.
    after: Option<String>,
    /// The maximum number of items. A page of large ones may have fewer.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = json!(ITEMS_DEFAULT)))]
    limit: Option<usize>,
    /// List only those whose names start with this text.
    #[serde(default)]
    prefix: String,
}

impl ListQuery {
    fn limit(&self) -> Result<usize, ApiError> {
        match self.limit.unwrap_or(ITEMS_DEFAULT) {
            0 => Err(ApiError::bad_request("limit must be at least 1")),
            limit => Ok(limit.min(ITEMS_MAX)),
        }
    }

    fn selects(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) && Some(name) > self.after.as_deref()
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct GroupPage {
    groups: Vec<GroupReport>,
    /// The value of `after` for the next page, or null on the last page.
    #[cfg_attr(test, schema(required))]
    next_after: Option<String>,
}

/// Lists Kafka's consumer groups with their members and lag, sorted by name.
///
/// The list may be a second old.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/kafka/groups", tag = "kafka",
    params(ListQuery),
    responses((status = 200, description = "OK", body = inline(GroupPage))),
))]
pub(crate) async fn list(
    caller: Caller,
    InQuery(query): InQuery<ListQuery>,
) -> JsonReply<GroupPage> {
    let limit = query.limit()?;
    let all = caller.app.kafka_groups().await?;
    let wanted = all.iter().filter(|group| query.selects(&group.name));
    let visible = wanted.filter_map(|group| group.visible_to(caller.token()));
    let reports = stream::iter(visible.map(|group| ready(Ok(group)))).boxed();
    let (groups, next_after) = fill_page(reports, limit, |group| {
        (&group.name, group.partitions.len() + group.members.len())
    })
    .await?;
    Ok(SortedJson(GroupPage { groups, next_after }))
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct TopicPage {
    topics: Vec<TopicReport>,
    /// The value of `after` for the next page, or null on the last page.
    #[cfg_attr(test, schema(required))]
    next_after: Option<String>,
}

/// Lists Kafka's topics with their partitions, settings and lag, sorted by name.
///
/// The lag may be a second old.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/kafka/topics", tag = "kafka",
    params(ListQuery),
    responses((status = 200, description = "OK", body = inline(TopicPage))),
))]
pub(crate) async fn topics(
    caller: Caller,
    InQuery(query): InQuery<ListQuery>,
) -> JsonReply<TopicPage> {
    let (limit, token, client) = (query.limit()?, caller.token(), caller.app.client().await?);
    let groups = caller.app.kafka_groups().await?;
    let groups = Vec::from_iter(groups.iter().filter_map(|group| group.visible_to(token)));
    let mut wanted = topic_report::list(&client, token).await?;
    wanted.retain(|topic| query.selects(topic.name()));
    let reports = stream::iter(&wanted).map(|topic| topic.report(&client, token, &groups)).boxed();
    let (topics, next_after) = fill_page(reports, limit, |topic| {
        (&topic.name, topic.partitions.len() + topic.lag_by_group.len())
    })
    .await?;
    Ok(SortedJson(TopicPage { topics, next_after }))
}

/// Awaits items until the page is full. Returns them, and `after` for the next page if any remain.
async fn fill_page<T>(
    mut items: BoxStream<'_, impl Future<Output = Result<T, ClientError>>>,
    limit: usize,
    name_and_rows: fn(&T) -> (&str, usize),
) -> Result<(Vec<T>, Option<String>), ClientError> {
    let (mut page, mut rows) = (Vec::new(), 0);
    while let Some(item) = items.next().await {
        if page.len() == limit || rows >= PAGE_ROWS_MAX {
            let next_after = page.last().map(|last| name_and_rows(last).0.to_owned());
            return Ok((page, next_after));
        }
        let item = item.await?;
        rows += name_and_rows(&item).1;
        page.push(item);
    }
    Ok((page, None))
}
