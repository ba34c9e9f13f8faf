//! Measures the hardware baseline of the hosts: each disk with `loggos doctor`, and each link with
//! a load against a null server, which replies immediately.

use std::time::Duration;

use serde_json::Value;

use super::remote::{Remote, background_script, foreground_script, loggos_script};
use crate::error::Error;
use crate::os::shell::at;
use crate::results::fleet::{HostFacts, Link};

const DOCTOR_TIMEOUT: Duration = Duration::from_secs(60);
const LINK_TIMEOUT: Duration = Duration::from_secs(30);
/// Seconds of load for each figure of a link.
const LINK_S: &str = "0.5";

/// Prints the id that the kernel drew at its start, and what the doctor finds.
pub fn examine_script() -> String {
    let doctor = foreground_script(&loggos_script(&["doctor", "--json", "--data", "."]));
    format!("echo \"$(cat /proc/sys/kernel/random/boot_id)\"; {doctor}")
}

/// Measures a host's disk. Also returns an id that containers on one machine have in common.
pub fn examine(host: &Remote, name: &str) -> Result<(HostFacts, String), Error> {
    let printed = host.run(&examine_script(), DOCTOR_TIMEOUT)?;
    let (boot_id, doctor) = printed.split_once('\n').unwrap_or_default();
    let doctor: Value = serde_json::from_str(doctor).map_err(|why| {
        Error::Failed(format!("{}: loggos doctor printed no JSON: {why}", host.destination))
    })?;
    Ok((HostFacts::new(name, &doctor), if boot_id.is_empty() { name } else { boot_id }.to_owned()))
}

/// Starts a server that answers everything at once.
pub fn null_script(address: &str) -> String {
    background_script("null", &loggos_script(&["bench", "null", "--listen", address]))
}

/// The loads of that server: for the round trip, and for the bandwidth.
pub fn link_scripts(address: &str) -> [String; 2] {
    [("1", "1", "64"), ("4", "16", "65536")].map(|(connections, inflight, bytes)| {
        let arguments = [
            ["bench", "--json"],
            ["--connections", connections],
            ["--inflight", inflight],
            ["--record-bytes", bytes],
            ["--duration", LINK_S],
            ["--warmup", "0.1"],
            ["--target", address],
        ];
        loggos_script(arguments.as_flattened())
    })
}

/// Measures the way from each of the others to `to`, which listens on `port`.
pub fn measure_links<'a>(
    (to_name, to): (&str, &Remote),
    others: impl Iterator<Item = (&'a str, &'a Remote)>,
    port: u16,
) -> Result<Vec<Link>, Error> {
    let address = at(&to.address, port);
    to.run(&null_script(&address), LINK_TIMEOUT)?;
    let [single, many] = link_scripts(&address);
    let measured = others.map(|(name, from)| {
        let load = |script: &str| -> Result<Value, Error> {
            let printed = from.run(script, LINK_TIMEOUT)?;
            serde_json::from_str(&printed).map_err(|why| {
                Error::Failed(format!("{}: no report for {address}: {why}", from.destination))
            })
        };
        let (single, many) = (load(&single)?, load(&many)?);
        Ok(Link {
            from: name.to_owned(),
            to: to_name.to_owned(),
            round_trip_us_p50: single["appends"]["latency_us"]["p50"].as_f64().unwrap_or_default(),
            bytes_per_s: many["appends"]["bytes_per_s"].as_f64().unwrap_or_default(),
        })
    });
    let links = measured.collect();
    to.end("null")?;
    links
}
