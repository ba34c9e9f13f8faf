//! Finds logs by name, on top of the nodes' sorted listing.

use loggos_client::{ClientError, LogStatus};

use crate::common::limits::{LOGS_MAX, SEARCH_NAMES_MAX};

/// Names are ASCII, and no longer than this.
const NAME_BYTES_MAX: usize = 255;

/// A request for one page of the logs whose names meet all of these conditions.
pub(super) struct Search<'q> {
    pub after: &'q str,
    pub prefix: &'q str,
    pub contains: &'q str,
    pub limit: usize,
}

impl Search<'_> {
    /// Returns the matches, and the name to continue after unless the search is complete.
    /// `list(after, count)` returns the next `count` logs.
    pub(super) async fn run<F: Future<Output = Result<Vec<LogStatus>, ClientError>>>(
        &self,
        list: impl Fn(String, usize) -> F,
    ) -> Result<(Vec<LogStatus>, Option<String>), ClientError> {
        let mut found = Vec::new();
        let Some(start) = cursor_before(self.prefix) else { return Ok((found, None)) };
        let mut after = start.max(self.after.to_owned());
        let count = if self.contains.is_empty() { self.limit } else { LOGS_MAX };
        for _ in 0..SEARCH_NAMES_MAX / LOGS_MAX {
            let logs = list(after.clone(), count).await?;
            let is_last_batch = logs.len() < count;
            for log in logs {
                if !log.name.starts_with(self.prefix) {
                    return Ok((found, None));
                }
                after.clone_from(&log.name);
                if log.name.contains(self.contains) {
                    found.push(log);
                }
                if found.len() == self.limit {
                    return Ok((found, Some(after)));
                }
            }
            if is_last_batch {
                return Ok((found, None));
            }
        }
        Ok((found, Some(after)))
    }
}

/// The cursor at which a listing starts with `prefix`, or `None` if no name can have this prefix.
fn cursor_before(prefix: &str) -> Option<String> {
    if prefix.len() > NAME_BYTES_MAX || !prefix.bytes().all(|byte| byte.is_ascii_graphic()) {
        return None;
    }
    let mut cursor = prefix.to_owned();
    if let Some(last) = cursor.pop() {
        // `~` sorts after every character that a name may contain.
        cursor.extend([char::from(last as u8 - 1), '~']);
        cursor.truncate(NAME_BYTES_MAX);
    }
    Some(cursor)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const ALL: Search<'_> = Search { after: "", prefix: "", contains: "", limit: 3 };

    /// Returns the matches among the sorted `names`, the cursor, and how many names were listed.
    async fn run(names: &[String], search: Search<'_>) -> (Vec<String>, Option<String>, usize) {
        let listed = Cell::new(0);
        let list = |after: String, count| {
            let rest = names[names.partition_point(|name| *name <= after)..].iter().take(count);
            listed.set(listed.get() + rest.len());
            let logs = rest.map(|name| LogStatus { name: name.clone(), ..LogStatus::default() });
            std::future::ready(Ok(logs.collect()))
        };
        let (logs, next) = search.run(list).await.unwrap();
        (logs.into_iter().map(|log| log.name).collect(), next, listed.get())
    }

    #[tokio::test]
    async fn a_prefix_matches_exactly_the_names_that_start_with_it() {
        let long = |last| "x".repeat(NAME_BYTES_MAX - 1) + last;
        let names = ["-", "a", "azz", "b", "b/c", "c", &long("a"), &long("b")].map(str::to_owned);
        let others = ["", "az", "b/", "d", "é", "\0", &long("bb")].map(str::to_owned);
        for prefix in names.iter().chain(&others) {
            let expected =
                Vec::from_iter(names.iter().filter(|of| of.starts_with(prefix)).cloned());
            let (found, next, _) = run(&names, Search { prefix, limit: 10, ..ALL }).await;
            assert_eq!((found, next), (expected, None), "{prefix}");
        }
    }

    #[tokio::test]
    async fn a_request_lists_a_bounded_number_of_names() {
        let names = Vec::from_iter((0..25_000).map(|number| format!("n{number:05}")));
        let by_prefix = run(&names, Search { prefix: "n24", ..ALL }).await;
        assert_eq!(by_prefix, (names[24_000..24_003].to_vec(), Some(names[24_002].clone()), 3));

        let (found, next, listed) = run(&names, Search { contains: "10000", ..ALL }).await;
        assert_eq!((found.len(), listed), (0, SEARCH_NAMES_MAX));
        let resumed = Search { contains: "10000", after: &next.unwrap(), ..ALL };
        assert_eq!(run(&names, resumed).await.0, ["n10000"]);
    }
}
