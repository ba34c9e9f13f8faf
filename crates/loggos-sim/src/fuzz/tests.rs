//! The same entry points as ordinary property tests.

use proptest::collection::vec;
use proptest::prelude::*;

use super::{drive_client, drive_server, recover_log};

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn changed_disk_is_recovered_or_refused(data in vec(any::<u8>(), 0..200)) {
        recover_log(&data);
    }

    #[test]
    fn client_survives_any_server(data in vec(any::<u8>(), 0..600)) {
        drive_client(&data);
    }

    #[test]
    fn server_survives_any_client(data in vec(any::<u8>(), 0..600)) {
        drive_server(&data);
    }
}

#[test]
fn forged_slot_number_is_refused() {
    recover_log(&[9, 24, 0, 0, 0, 0, 0, 32, 0, 0, 29, 78, 41, 234, 192, 0, 1, 0]);
}

#[test]
fn unchanged_disk_is_opened() {
    let run = recover_log(&[]);
    assert!(run.opened && !run.forged && run.covered + run.replayed > 5, "{run:?}");
}

#[test]
fn ignores_input_after_refusal() {
    // A client connects, sends a hello for another cluster, and then sends garbage.
    let hello = [0, 1, 3, 9, 9, 9, 9, 9, 9, 9, 9];
    let garbage = [[2, 0, 40].as_slice(), &[0xff; 40]].concat();
    let run = drive_server(&[&hello[..], &garbage[..]].concat());
    assert_eq!((run.answers, run.hung_up), (0, 1), "{run:?}");
}
