//! Kafka's consumer groups and their lag, as far as the caller's token covers them.

use loggos_kafka::groups::report::GroupReport;
use serde::{Deserialize, Serialize};

use crate::body::{JsonReply, SortedJson};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::request::InQuery;

const GROUPS_DEFAULT: usize = 100;
const GROUPS_MAX: usize = 1000;
/// A page takes no further group once it has this many partitions and members.
const PAGE_ROWS_MAX: usize = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct GroupsQuery {
    /// List only the groups whose names sort after this one.
    after: Option<String>,
    /// The maximum number of groups. A page of large groups may have fewer.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = json!(GROUPS_DEFAULT)))]
    limit: Option<usize>,
    /// List only the groups whose names start with this text.
    #[serde(default)]
    prefix: String,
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
    params(GroupsQuery),
    responses((status = 200, description = "OK", body = inline(GroupPage))),
))]
pub(crate) async fn list(
    caller: Caller,
    InQuery(query): InQuery<GroupsQuery>,
) -> JsonReply<GroupPage> {
    let limit = query.limit.unwrap_or(GROUPS_DEFAULT).min(GROUPS_MAX);
    if limit == 0 {
        return Err(ApiError::bad_request("limit must be at least 1"));
    }
    let all = caller.app.kafka_groups().await?;
    let wanted = all.iter().filter(|group| {
        group.name.starts_with(&query.prefix) && Some(&group.name) > query.after.as_ref()
    });
    let (mut page, mut rows) = (GroupPage { groups: Vec::new(), next_after: None }, 0);
    for group in wanted.filter_map(|group| group.visible_to(caller.token())) {
        if page.groups.len() == limit || rows >= PAGE_ROWS_MAX {
            page.next_after = page.groups.last().map(|last| last.name.clone());
            break;
        }
        rows += group.partitions.len() + group.members.len();
        page.groups.push(group);
    }
    Ok(SortedJson(page))
}
