//! `bench --protocol kafka`.

use loggos_client::ReadLevel;

use super::client::{Kafka, start};
use crate::harness::{json_output, run};

#[test]
fn the_load_generator_produces_and_fetches_what_it_counts() {
    let (cluster, brokers) = start(1, &[]);
    Kafka::connect(&brokers[0]).create_topic("bench-0000", 1);
    let (client, mut total) = (cluster.client(), 0);
    // The second run begins in the middle of its topics.
    for pacing in ["--inflight 8", "--rate 100"] {
        let line = format!(
            "bench --protocol kafka --target {} --duration 0.3 --warmup 0 --logs 2 --follow 2 \
             --records-per-append 3 --json {pacing}",
            brokers[0]
        );
        let output = run(&Vec::from_iter(line.split(' ')));
        let report = json_output(&output);
        let appends = &report["appends"];
        let records = 3 * appends["ok"].as_u64().unwrap();
        assert!(records > 0 && appends["failed"] == 0 && appends["unknown"] == 0, "{report}");
        assert_eq!(report["follow"]["records"], records, "{report}");

        total += records;
        let logs = client.list_logs(ReadLevel::ReadIndex).unwrap();
        let partitions = logs.iter().filter(|log| log.name.starts_with("kafka/bench-"));
        assert_eq!(partitions.map(|log| log.tail).sum::<u64>(), total);
    }
}
