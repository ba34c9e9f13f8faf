//! Runs the changes of an administrative request, each of which succeeds or fails on its own.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::error::{Code, Failure};
use crate::topics::TOPICS_AT_ONCE;
use crate::wire::Writer;

/// The most topics or other resources that one request may change.
const CHANGES_MAX: usize = 10_000;
/// The time limit for all changes of a request. The request's own timeout is ignored, because
/// clients often set it to zero. After a timeout, changes that are already in the topic catalog are
/// finished in the background.
const TIME_MAX: Duration = Duration::from_mins(1);

/// Runs `change` on each item, and returns one result per distinct key, in request order. A key
/// that occurs more than once gets an error instead.
pub(super) async fn change_each<'a, K: Eq + Hash, V, T, F: Future<Output = Result<T, Failure>>>(
    items: &'a [(K, V)],
    change: impl Fn(&'a K, &'a V) -> F,
) -> Vec<(&'a K, Result<T, Failure>)> {
    let mut counts = HashMap::<&K, usize>::new();
    items.iter().for_each(|(key, _)| *counts.entry(key).or_default() += 1);
    let (deadline, change) = (Instant::now() + TIME_MAX, &change);
    let run = |key, value, count| async move {
        let result = if items.len() > CHANGES_MAX {
            Err(Code::PolicyViolation.because(format!("more than {CHANGES_MAX} changes at once")))
        } else if count > 1 {
            Err(Code::InvalidRequest.because("the request has this name more than once"))
        } else {
            let result = timeout_at(deadline, change(key, value)).await;
            result.unwrap_or_else(|_| Err(Code::RequestTimedOut.because("the request timed out")))
        };
        (key, result)
    };
    let mut results = Vec::new();
    for chunk in items.chunks(TOPICS_AT_ONCE) {
        let runs = chunk.iter().filter_map(|(key, of)| Some(run(key, of, counts.remove(key)?)));
        results.extend(join_all(runs).await);
    }
    results
}

/// Writes an error code, and its message if the response has that field.
pub(super) fn write_result<T>(out: &mut Writer, result: &Result<T, Failure>, message_since: i16) {
    out.i16(Code::of(result));
    out.since(message_since, |out| out.nullable_string(Failure::message_of(result)));
}
