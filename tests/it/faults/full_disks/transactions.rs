//! Transactions on a disk that is full.

use loggos_client::{AppendOptions, ClientError, ErrorCode, Position, ReadLevel};
use loggos_protocol::transaction::{Claim, Ending, GroupSet, TransactionChange};

use super::{DISK_BYTES, OnSmallDisks, is_full};
use crate::harness::wait_for;

#[test]
fn repeated_pauses_and_endings_leave_the_reserve_to_trims() {
    let Some(small) = OnSmallDisks::start(1, DISK_BYTES / 2) else { return };
    let client = small.cluster.client();
    let change = |change| client.block_on(async |home| home.change_transaction(change).await);
    client.block_on(async |home| home.enable_transactions().await).unwrap();
    let claim = |id: &str, timeout_ms| {
        let claim = Claim { nonce: 1, timeout_ms, expected: None };
        change(TransactionChange::Claim(id.into(), claim)).unwrap().unwrap().transactor
    };
    let ids = [("quick", 3_600_000), ("slow", 3_600_000), ("due", 20_000)];
    let [quick, slow, _] = ids.map(|(id, timeout_ms)| {
        let user = claim(id, timeout_ms);
        change(TransactionChange::Join(id.into(), user, GroupSet(1))).unwrap().unwrap();
        client.block_on(async |log| {
            log.queue_in_transaction(user, AppendOptions::default(), &[id]).await.await.unwrap();
        });
        user
    });
    small.fill();
    // The reserve has 1,024 blocks.
    let is_rationed = |repeated: TransactionChange| {
        let error = (0..256).find_map(|_| change(repeated.clone()).err());
        matches!(error, Some(ClientError::Server { code: ErrorCode::DiskFull, .. }))
    };
    let end = |id: &str, user, number| {
        TransactionChange::End(id.into(), user, Ending { commits: true, number })
    };
    assert!(is_rationed(TransactionChange::Pause(7)));
    assert!(is_rationed(TransactionChange::Resume(7)));
    change(end("quick", quick, None)).unwrap().unwrap();
    assert!(is_rationed(end("slow", slow, Some(u64::MAX))));

    // The next deadline ends all transactions, unless it has passed already.
    let is_open = |id| {
        let open = client.block_on(async |home| home.open_in_group(None).await).unwrap();
        open.iter().any(|open| open.id == id)
    };
    let was_open = is_open("due");
    wait_for("the deadline holds", || (!is_open("due")).then_some(()));
    assert!(!was_open || !is_open("slow"));
    let tail = client.tail(ReadLevel::ReadIndex).unwrap();
    client.trim(Position(tail.0 - 1), None).unwrap();
    wait_for("the node has room", || (!is_full(&small.cluster.nodes[0])).then_some(()));
    wait_for("the ration is renewed", || change(TransactionChange::Pause(8)).ok()?.ok());
}
