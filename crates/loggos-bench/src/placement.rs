//! Waits until a cluster that has just turned placement on is ready to be measured.

use std::time::{Duration, Instant};

use serde_json::Value;

const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The controller starts its moves in waves, so a moment without any proves nothing.
const CALM_TIME: Duration = Duration::from_secs(2);
const TIME_MAX: Duration = Duration::from_mins(5);

/// Polls `status`, which returns the output of `loggos status --json`, until no replica moves,
/// every group has its number of replicas, and the preferred leaders lead. After five minutes,
/// `timed_out` turns a description into the error.
pub fn wait_until_settled<E>(
    mut status: impl FnMut() -> Result<Value, E>,
    timed_out: impl FnOnce(String) -> E,
) -> Result<(), E> {
    let (began, mut calm_since) = (Instant::now(), None::<Instant>);
    loop {
        if let Some(why) = unsettled(&status()?) {
            if began.elapsed() >= TIME_MAX {
                let seconds = TIME_MAX.as_secs();
                return Err(timed_out(format!("placement has not settled in {seconds} s: {why}")));
            }
            calm_since = None;
        } else if calm_since.get_or_insert_with(Instant::now).elapsed() >= CALM_TIME {
            return Ok(());
        }
        std::thread::sleep(POLL_PAUSE);
    }
}

fn unsettled(status: &Value) -> Option<String> {
    let placement = &status["placement"];
    let Some([homes @ .., _control]) = placement["groups"].as_array().map(Vec::as_slice) else {
        return Some("no node has returned the map".to_owned());
    };
    if let Some(plan) = placement["moves"].get(0) {
        return Some(format!("group {} is still moving", plan["group"]));
    }
    homes.iter().enumerate().find_map(|(index, group)| {
        let count = group["nodes"].as_array().map_or(0, Vec::len);
        if placement["replicas"] != count {
            return Some(format!("group {index} has {count} replicas"));
        }
        // A cluster with one group has no list of groups.
        let (seen, wanted) =
            (status["groups"].get(index).unwrap_or(status), &group["preferred_leader"]);
        (seen["leader"] != *wanted).then(|| format!("node {wanted} does not lead group {index}"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_move_a_surplus_replica_and_another_leader_each_delay_the_run() {
        let groups = json!([{"nodes": [1, 2, 3], "preferred_leader": 2}, {"nodes": [1, 2, 3, 4]}]);
        let calm =
            json!({"leader": 2, "placement": {"replicas": 3, "groups": groups, "moves": []}});
        assert_eq!(unsettled(&calm), None);
        for (pointer, value, why) in [
            ("/placement", Value::Null, "no node has returned the map"),
            ("/placement/moves", json!([{"group": 1}]), "group 1 is still moving"),
            ("/placement/groups/0/nodes", json!([1, 2, 3, 4]), "group 0 has 4 replicas"),
            ("/leader", json!(1), "node 2 does not lead group 0"),
        ] {
            let mut status = calm.clone();
            *status.pointer_mut(pointer).unwrap() = value;
            assert_eq!(unsettled(&status).as_deref(), Some(why));
        }
    }
}
