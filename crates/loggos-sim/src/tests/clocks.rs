//! A node whose time of day jumps, while one of its logs has a retention of 30 days.

use loggos_base::rng::Rng;
use loggos_base::{LogId, MemberChange, Position, Retention};
use loggos_io::Clock;
use loggos_node::wire::ErrorCode;
use loggos_protocol::ClockStatus;

use crate::machines::lone_node::LoneNode;
use crate::machines::single_node::{restart, start};

const DAY_MS: i64 = 24 * 3600 * 1000;
const YEAR_MS: i64 = 365 * DAY_MS;

/// A leader with three records.
fn with_records() -> LoneNode {
    let mut lone = LoneNode::leading(start(1));
    let retention = Retention { age_s: Some(30 * 24 * 3600), ..Retention::default() };
    lone.ask(|client| client.set_retention((), LogId(0), retention)).expect("it leads");
    (0..3).for_each(|_| lone.append(b"kept").expect("it leads"));
    lone
}

fn first(lone: &LoneNode) -> u64 {
    lone.node().machine().logs().first(LogId(0)).expect("it always exists").0
}

fn clock(lone: &LoneNode) -> ClockStatus {
    lone.node().report().status(lone.now()).clock
}

/// Appends a record. Returns by how many days its timestamp is ahead of the host's clock.
fn append_and_compare(lone: &mut LoneNode) -> i64 {
    let position = lone.node().watermarks().tail;
    lone.append(b"new").expect("it leads");
    let timestamp_ms = lone.read(LogId(0), position).expect("it is kept")[0].timestamp_ms;
    (timestamp_ms as i64 - lone.io.time_of_day_ms() as i64 + DAY_MS / 2).div_euclid(DAY_MS)
}

fn confirm(lone: &mut LoneNode) -> Result<(), ErrorCode> {
    let confirmed = lone.ask(|client| client.confirm_clock(())).map(drop);
    lone.run(3);
    confirmed
}

#[test]
fn two_seconds_of_a_wrong_clock_do_no_harm() {
    let mut lone = with_records();
    lone.io.time_of_day_offset_ms = YEAR_MS;
    lone.run(1);
    assert_eq!(append_and_compare(&mut lone), -365);
    assert_eq!((clock(&lone).jump_ms as i64 + 1000) / DAY_MS, 365);
    lone.run(1);
    lone.io.time_of_day_offset_ms = 0;
    lone.run(3);
    assert_eq!((first(&lone), append_and_compare(&mut lone)), (0, 0));
    assert_eq!(clock(&lone), ClockStatus::default());
}

#[test]
fn lasting_jump_deletes_once_it_has_persisted_or_is_confirmed() {
    for is_confirmed in [false, true] {
        let mut lone = with_records();
        lone.io.time_of_day_offset_ms = YEAR_MS;
        lone.run(120);
        assert_eq!((first(&lone), append_and_compare(&mut lone)), (0, 0));
        if is_confirmed {
            assert_eq!(confirm(&mut lone), Ok(()));
        } else {
            lone.run(3400);
            assert_eq!(first(&lone), 0);
            lone.run(100);
        }
        assert!(first(&lone) > 0);
        assert_eq!(clock(&lone), ClockStatus::default());
    }
}

/// The newest record also has the wrong time, so startup cannot use it to detect the jump.
#[test]
fn restart_does_not_end_the_wait_after_a_jump() {
    let mut lone = with_records();
    lone.io.time_of_day_offset_ms = YEAR_MS;
    lone.run(120);
    assert_eq!(append_and_compare(&mut lone), 0);
    lone.run(2);
    lone.io.disk.kill(&mut Rng::new(1));
    let mut lone = LoneNode::leading(restart(lone.io.disk, YEAR_MS + 125_000));
    lone.run(3500);
    assert_eq!((first(&lone), clock(&lone).jump_ms as i64 / DAY_MS), (0, 365));
    lone.run(200);
    assert!(first(&lone) > 0);
}

#[test]
fn start_after_two_months_serves_at_once_and_deletes_later() {
    let mut lone = with_records();
    lone.run(2);
    lone.io.disk.kill(&mut Rng::new(1));
    let mut lone = LoneNode::leading(restart(lone.io.disk, 60 * DAY_MS));
    assert!(clock(&lone).jump_at_start);
    assert_eq!((append_and_compare(&mut lone), first(&lone)), (0, 0));
    assert_eq!(confirm(&mut lone), Ok(()));
    assert!((1..=3).contains(&first(&lone)), "only old records go");
}

#[test]
fn time_that_ran_ahead_is_set_back() {
    let mut lone = with_records();
    lone.io.time_of_day_offset_ms = YEAR_MS;
    lone.run(120);
    assert_eq!(append_and_compare(&mut lone), 0);
    lone.io.time_of_day_offset_ms = 0;
    lone.run(120);
    assert_eq!((first(&lone), append_and_compare(&mut lone)), (0, 365));
    assert!(clock(&lone).log_ahead_ms > 364 * DAY_MS as u64);

    assert_eq!(confirm(&mut lone), Err(ErrorCode::Unsupported));
    let raise = MemberChange::RaiseFeatureLevel(ClockStatus::FEATURE_LEVEL);
    while lone.ask(|client| client.change_members((), &raise, None)).is_err() {
        lone.run(1);
    }
    assert_eq!(confirm(&mut lone), Ok(()));
    assert_eq!(clock(&lone), ClockStatus::default());
    assert_eq!(lone.read(LogId(0), Position(0)).expect("nothing was deleted").len(), 5);

    // The misdated records count as having arrived when the time was set back.
    lone.io.disk.kill(&mut Rng::new(1));
    let mut lone = LoneNode::leading(restart(lone.io.disk, 31 * DAY_MS));
    assert_eq!(confirm(&mut lone), Ok(()));
    assert_eq!((first(&lone), append_and_compare(&mut lone)), (5, 0));
}
