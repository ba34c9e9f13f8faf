//! The warnings about clocks and limits in `loggos status`.

use std::time::Duration;

use humantime::format_duration;
use loggos_client::{ClockStatus, GroupStatus, LimitStatus, NodeStatus};

/// The leader's status, or else that of the most up-to-date member.
fn answer_of(group: &GroupStatus) -> Option<&NodeStatus> {
    let leader = group.nodes.iter().find(|node| Some(node.node) == group.leader);
    leader.and_then(|leader| leader.status.as_ref()).or(group.newest())
}

/// Formats a duration, rounded to seconds, minutes or days depending on its length.
fn about(ms: u64) -> String {
    const DAY_S: u64 = 24 * 3600;
    match ms.div_ceil(1000) {
        seconds @ 0..600 => format_duration(Duration::from_secs(seconds)).to_string(),
        seconds if seconds < 2 * DAY_S => {
            format_duration(Duration::from_secs(seconds / 60 * 60)).to_string()
        }
        seconds => format!("{} days", (seconds + DAY_S / 2) / DAY_S),
    }
}

/// Reports clock jumps. A node's groups share one clock, so only the largest jump is shown.
pub(super) fn write_clocks(groups: &[GroupStatus], text: &mut String) {
    let clocks = || groups.iter().filter_map(answer_of).map(|status| status.clock);
    if let Some(ClockStatus { jump_ms: jump_ms @ 1.., accepted_in_ms, jump_at_start, .. }) =
        clocks().max_by_key(|clock| clock.jump_ms)
    {
        let (jump, wait) = (about(jump_ms), about(accepted_in_ms));
        let what = if jump_at_start {
            format!("were {jump} ahead of the records when the leader started")
        } else {
            format!("have jumped forward by {jump}")
        };
        text.push_str(&format!(
            "\nthe clocks {what}; retention by age ignores that for another {wait}. Correct the \
             clocks, or run `loggos cluster confirm-clock` if they are right\n"
        ));
    }
    if let Some(ahead_ms @ 1..) = clocks().map(|clock| clock.log_ahead_ms).max() {
        text.push_str(&format!(
            "\nthe cluster's time is {} ahead of the clocks, so new records are misdated and \
             access tokens expire early. If the clocks are right, run \
             `loggos cluster confirm-clock`\n",
            about(ahead_ms)
        ));
    }
}

/// Reports the limits that are at least 80% used.
pub(super) fn write_limits(groups: &[GroupStatus], text: &mut String) {
    for group in groups {
        let limits = answer_of(group).into_iter().flat_map(|status| &status.limits);
        // Older copies are reported with the snapshot that they belong to.
        let of_snapshot = [LimitStatus::OLDER_COPIES, LimitStatus::UNCERTAIN_RECORDS];
        let near = limits.filter(|of| of.is_near() && !of_snapshot.contains(&of.name.as_str()));
        for LimitStatus { name, key_space, used, max } in near {
            let place = match key_space {
                Some(space) => format!(" of the key space {space:?}"),
                None => group.group.map_or(String::new(), |group| format!(" of group {group}")),
            };
            let percent = u128::from(*used) * 100 / u128::from(*max).max(1);
            text.push_str(&format!(
                "\nlimit `{name}`{place}: {percent}% in use ({used} of {max}); see \"Limits\" in \
                 docs/operations.md\n"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::NodeId;
    use loggos_client::ClusterStatus;

    use super::*;

    fn warnings(status: NodeStatus) -> String {
        let cluster = ClusterStatus::of_answers(vec![vec![(NodeId(1), "a:1".into(), Ok(status))]]);
        let mut text = String::new();
        write_clocks(cluster.all_groups(), &mut text);
        write_limits(cluster.all_groups(), &mut text);
        text
    }

    #[test]
    fn limits_are_shown_from_80_percent_on() {
        let limit =
            |name: &str, used| LimitStatus { name: name.into(), key_space: None, used, max: 1000 };
        let limits = vec![limit("logs", 799), limit("log_numbers", 800)];
        let text = warnings(NodeStatus { limits, ..NodeStatus::default() });
        assert!(text.starts_with("\nlimit `log_numbers`: 80% in use (800 of 1000)"), "{text}");
        assert_eq!(text.matches("limit `").count(), 1);
    }

    #[test]
    fn a_jump_is_shown_with_its_size() {
        assert_eq!(warnings(NodeStatus::default()), "");
        let (jump_ms, accepted_in_ms) = (365 * 24 * 3600 * 1000 - 3, 3_570_000);
        let clock = ClockStatus { jump_ms, accepted_in_ms, ..ClockStatus::default() };
        let text = warnings(NodeStatus { clock, ..NodeStatus::default() });
        assert!(text.contains("jumped forward by 365 days;"), "{text}");
        assert!(text.contains("for another 59m."), "{text}");
    }
}
