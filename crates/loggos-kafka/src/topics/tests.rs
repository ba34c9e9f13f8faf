//! Tests of names, settings and the stored form of a topic.

use loggos_client::{LogConfig, LogId};

use super::{Divergence, Topic, check_name, log_name, new_topic};
use crate::error::Code;
use crate::settings::Operation::{Append, Delete, Set, Subtract};
use crate::settings::{self, CLEANUP_POLICY, Edit, OF_TOPICS, Operation};

fn edit(topic: &mut Topic, operation: Operation, name: &str, value: &str) -> Result<(), Code> {
    let edits = [Edit { name: name.to_owned(), operation, value: Some(value.to_owned()) }];
    topic.settings =
        settings::edited(topic.settings.clone(), OF_TOPICS, &edits).map_err(|of| of.code)?;
    Ok(())
}

#[test]
fn every_valid_name_has_valid_logs_of_its_own() {
    for length in 0..249 {
        let [one, other] = ["a", "b"].map(|last| ".".repeat(length) + last);
        assert_eq!(check_name(&one), Ok(()));
        assert_eq!(LogConfig::named(&log_name(&one, 19_999)).validate(), Ok(()));
        assert_ne!(log_name(&one, 0), log_name(&other, 0));
        assert_eq!(log_name(&one, 7) == format!("kafka/{one}/7"), one.len() <= 243);
    }
    for name in ["", ".", "..", "a/0", "a b", "ä", &"x".repeat(250)] {
        assert_eq!(Code::of(&check_name(name)), Code::InvalidTopic, "{name}");
    }
}

#[test]
fn retention_is_rounded_up_and_needs_the_delete_policy() {
    let mut topic = new_topic("t", 1);
    assert!(topic.retention().is_unlimited());
    for (operation, name, value, expected) in [
        (Set, "retention.ms", "0", (Some(1), None)),
        (Set, "retention.ms", " 1001 ", (Some(2), None)),
        (Set, "retention.bytes", "0", (Some(2), Some(1))),
        (Append, "cleanup.policy", "compact", (Some(2), Some(1))),
        (Subtract, "cleanup.policy", "delete", (None, None)),
        (Delete, "cleanup.policy", "", (Some(2), Some(1))),
        (Set, "retention.ms", "9223372036854775807", (None, Some(1))),
        (Set, "retention.bytes", "-1", (None, None)),
    ] {
        edit(&mut topic, operation, name, value).unwrap();
        assert_eq!((topic.retention().age_s, topic.retention().bytes), expected, "{name}={value}");
    }
}

#[test]
fn dirty_ratio_is_rounded_but_never_to_an_extreme() {
    let mut topic = new_topic("t", 1);
    edit(&mut topic, Set, "cleanup.policy", "compact").unwrap();
    for (ratio, percent) in [("0", 0), ("0.001", 1), ("0.29", 29), ("0.999", 99), ("1", 100)] {
        edit(&mut topic, Set, "min.cleanable.dirty.ratio", ratio).unwrap();
        assert_eq!(topic.compaction().unwrap().uncleaned_percent, percent, "{ratio}");
    }
}

#[test]
fn settings_are_validated() {
    let mut topic = new_topic("t", 1);
    for setting in OF_TOPICS {
        assert_eq!(edit(&mut topic, Set, setting.name, setting.default), Ok(()), "{setting:?}");
    }
    for (operation, name, value) in [
        (Set, "retention", "1"),
        (Set, "retention.ms", "1h"),
        (Set, "retention.ms", "-2"),
        (Subtract, "retention.ms", "1"),
        (Set, "max.message.bytes", "2147483648"),
        (Set, "min.cleanable.dirty.ratio", "NaN"),
        (Set, "message.timestamp.type", "now"),
        (Append, "cleanup.policy", "shred"),
        (Set, "message.format.version", &"1".repeat(1025)),
    ] {
        assert_eq!(edit(&mut topic, operation, name, value), Err(Code::InvalidConfig), "{name}");
    }
    edit(&mut topic, Append, "cleanup.policy", "compact, delete").unwrap();
    assert_eq!(topic.settings.get(&CLEANUP_POLICY), "delete,compact");
}

#[test]
fn the_stored_form_is_stable() {
    let stored = concat!(
        r#"{"name":"t","id":340282366920938463463374607431768211455,"logs":[5],"partitions":2,"#,
        r#""settings":{"max.message.bytes":"9"},"assignments":{"0":[2,1]},"phase":"changing","#,
        r#""cluster":7}"#
    );
    let topic: Topic = serde_json::from_str(stored).unwrap();
    assert_eq!([-1, 0, 1].map(|index| topic.log(index)), [None, Some(LogId(5)), None]);
    assert_eq!((topic.id, topic.batch_bytes_max()), (u128::MAX, 9));
    assert_eq!(serde_json::to_string(&topic).unwrap(), stored);
}

#[test]
fn a_reader_diverges_at_the_lowest_end_since_its_epoch() {
    let mut topic = Topic { base_epoch: Some(10), ..new_topic("t", 2) };
    topic.divergences = vec![Divergence::creation(10)];
    assert_eq!((topic.leader_epoch(3), topic.divergence_into(1)), (13, None));
    topic.note_divergence(2, vec![100, 7], 20);
    topic.note_divergence(3, vec![60, 9], 20);
    let ends = |epoch| [0, 1, 2].map(|index| topic.diverges_at(index, epoch));
    assert_eq!([9, 10, 20].map(ends), [[0, 0, 0], [60, 7, 0], [60, 9, 0]].map(|of| of.map(Some)));
    assert_eq!((topic.record_epoch(), ends(21)), (21, [None; 3]));
    assert_eq!([3, 25].map(|of_group| topic.leader_epoch(of_group)), [42, 46]);
}

#[test]
fn a_reader_from_another_restore_of_the_topic_starts_over() {
    let of_release_0_3 = Topic { divergences: Vec::new(), ..new_topic("t", 1) };
    for mut topic in [new_topic("t", 1), of_release_0_3] {
        let created = topic.record_epoch();
        topic.note_divergence(2, vec![100], created + 20);
        let ends = [0, 10, 20].map(|later| topic.diverges_at(0, created + later));
        assert_eq!(ends, [Some(100), Some(0), None]);
    }
}

#[test]
fn old_divergences_are_merged_so_that_no_reader_skips() {
    for (partitions, kept) in [(1, 16), (20_000, 2)] {
        let mut topic = Topic { base_epoch: Some(0), ..new_topic("t", partitions) };
        topic.divergences = vec![Divergence::creation(0)];
        for round in 1..=40 {
            topic.note_divergence(round.into(), vec![round; partitions as usize], 0);
        }
        assert_eq!(topic.divergences.len(), kept);
        for epoch in 0..40 {
            assert!((1..=epoch as u64 + 1).contains(&topic.diverges_at(0, epoch).unwrap()));
        }
    }
}
