//! `figures predict`: the matrix that the scaling model predicts for the given hosts.

use std::num::NonZeroU32;

use crate::args::PredictArgs;
use crate::error::Error;
use crate::report::markdown::{Table, count, named, short, size};
use crate::results::fleet::HostFacts;
use crate::results::loads::{BASE_BYTES, BASE_DEPTH, DEPTHS, SIZES};
use crate::results::model::{Hardware, Prediction};
use crate::results::record::read_json;

/// Prints the matrix of each cluster size.
pub fn run(args: &PredictArgs) -> Result<(), Error> {
    let doctor: serde_json::Value = read_json(&args.doctor)?;
    let Some(loopback_us) = doctor["floor"]["round_trip"]["us_p50"].as_f64() else {
        return Err(Error::content(
            &args.doctor,
            "it contains no baseline from `loggos doctor --json`",
        ));
    };
    let host = HostFacts::new("", &doctor);
    let number = |flag: NonZeroU32| f64::from(flag.get());
    for &nodes in &args.nodes {
        let between_us = args.rtt.map_or(loopback_us, |time| time.as_micros() as f64);
        let to_quorum_us = if nodes > 1 { between_us } else { 0.0 };
        let is_one_machine = args.hosts == Some(NonZeroU32::MIN);
        let hardware = Hardware {
            hosts: args.hosts.map_or(nodes.into(), number),
            groups: number(args.groups),
            replicas: nodes.into(),
            cores: args.cores.map_or(host.cpus as f64, number),
            commit_us: loopback_us + to_quorum_us + host.durable_write_us_p50,
            disk_bytes_per_s: args.disk_mb.map_or(host.durable_bytes_per_s, |mb| number(mb) * 1e6),
            network_bytes_per_s: (!is_one_machine).then(|| number(args.gbit) * 1e9 / 8.0),
        };
        println!("## {}\n\n{}", named(nodes.into()), matrix(&hardware).to_text());
    }
    Ok(())
}

fn matrix(hardware: &Hardware) -> Table {
    let header = ["record", "in flight", "appends/s", "MB/s", "p50 us", "at most /s", "limited by"];
    let mut table = Table::new(1, &header);
    let depths = DEPTHS.map(|depth| (BASE_BYTES, depth));
    for (record_bytes, depth) in depths.into_iter().chain(SIZES.map(|bytes| (bytes, BASE_DEPTH))) {
        let Prediction { per_s, latency_us, ceiling } = hardware.predict(record_bytes, depth);
        table.row([
            size(record_bytes),
            count(depth as f64),
            count(per_s),
            short(per_s * record_bytes as f64 / 1e6),
            short(latency_us),
            count(ceiling.0),
            ceiling.1.to_owned(),
        ]);
    }
    table
}
