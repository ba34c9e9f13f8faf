//! Appending and reading records with headers, keys and timestamps, and searching by time.

use loggos_protocol::push_timestamp;

use super::*;

/// A fake log: its first position, and the arrival time of each record.
struct Arrivals {
    first: u64,
    timestamps_ms: Vec<u64>,
}

impl Arrivals {
    /// Serves requests until the client disconnects. Returns the number of reads.
    fn serve(&self, served: &mut Served) -> usize {
        let tail = Position(self.timestamps_ms.len() as u64);
        let mut reads = 0;
        while let Some(got) = served.request() {
            let request = got.id();
            let Got::Read { from, .. } = got else { panic!("a read was due, not {got:?}") };
            if got.asks_for_stable_position() {
                served.answer_records(&got, &[], tail.0);
                continue;
            }
            reads += 1;
            if from.0 < self.first {
                let (error, leader, detail) = (ErrorCode::Trimmed, None, self.first);
                served.answer(&Response::Failed { request, error, leader, detail, text: "" });
                continue;
            }
            let mut timestamps = Vec::new();
            push_timestamp(&mut timestamps, 1, self.timestamps_ms[from.0 as usize]);
            let (timestamps, block) = (Timestamps::new(&timestamps), &b"\x01\0\0\0x"[..]);
            let (first, records) = (from, 1);
            served.answer(&Response::Records { request, first, records, tail, block, timestamps });
        }
        reads
    }
}

#[tokio::test]
async fn headers_and_timestamps_come_back_as_they_were_sent() {
    let (address, server) = alone(|listener, welcome| {
        let mut served = Served::welcome(&listener, &welcome);
        // The client appends records, reads them back and appends them again. Both appends must
        // have the same bytes.
        let mut sent = Vec::new();
        for _ in 0..2 {
            let append = served.next();
            served.answer(&append.appended(0));
            let Got::Append { records, .. } = append else { panic!("{append:?}") };
            sent.push(records.concat());
            let request = served.next().id();
            let (first, tail, timestamps) = (Position(0), Position(3), Timestamps::default());
            let block = &sent[0][..];
            served.answer(&Response::Records {
                request,
                first,
                records: 3,
                tail,
                block,
                timestamps,
            });
        }
        assert_eq!(sent[0], sent[1]);
    });
    let client = Client::connect([address], options()).await.unwrap();
    let keyed = NewRecord::new("a body").with_key("k").with_header("bytes", [0xff, 0]);
    let stamped = NewRecord::new("").with_timestamp_ms(5);
    client.append(&[keyed.clone(), NewRecord::new("plain"), stamped]).await.unwrap();
    let batch = client.read(Position(0), ReadOptions::default()).await.unwrap();
    let found: Vec<Record> = batch.iter().collect();
    assert_eq!((&found[0].bytes[..], &found[0].headers), (&b"a body"[..], &keyed.headers));
    assert_eq!(found[0].headers.key(), Some(&b"k"[..]));
    assert_eq!(format!("{:?}", found[0].headers), r#"{"key": b"k", "bytes": b"\xff\0"}"#);
    assert_eq!((&found[1].bytes[..], found[1].headers.is_empty()), (&b"plain"[..], true));
    assert_eq!((found[1].client_timestamp_ms, found[2].client_timestamp_ms), (None, Some(5)));
    client.append(&found).await.unwrap();
    client.read(Position(0), ReadOptions::default()).await.unwrap();
    drop(client);
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}

#[tokio::test]
async fn headers_count_towards_the_largest_record() {
    let (address, server) = alone(|listener, welcome| {
        Served::welcome(&listener, &welcome).until_closed();
    });
    let client = Client::connect([address], options()).await.unwrap();
    let value = vec![0; RECORD_BYTES_MAX];
    let error = client.append(&[NewRecord::new("").with_header("", value)]).await.unwrap_err();
    assert!(matches!(error, AppendError::Invalid(SubmitError::TooLarge { .. })), "{error:?}");
    drop(client);
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}

#[tokio::test]
async fn finds_the_first_record_at_a_time() {
    let timestamps_ms: Vec<u64> = (0..1000).map(|position| 100 + position / 7 * 7).collect();
    for first in [0, 400, 1000] {
        let of_server = Arrivals { first, timestamps_ms: timestamps_ms.clone() };
        let (address, server) = alone(move |listener, welcome| {
            let reads = of_server.serve(&mut Served::welcome(&listener, &welcome));
            assert!(reads <= 6 * 11, "{reads} reads for six searches in a thousand records");
        });
        let client = Client::connect([address], options()).await.unwrap();
        for wanted in [0, 100, 101, 500, 1093, 2000] {
            let older = timestamps_ms.iter().filter(|timestamp| **timestamp < wanted).count();
            let expected = Position(first.max(older as u64));
            assert_eq!(client.find_time(wanted, ReadLevel::Lease).await, Ok(expected), "{wanted}");
        }
        drop(client);
        tokio::task::spawn_blocking(move || join(server)).await.unwrap();
    }
}
