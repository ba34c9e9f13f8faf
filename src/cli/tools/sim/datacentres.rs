//! `loggos sim --datacentres`: prints append latency for each location of client and leader.

use std::time::Duration;

use loggos_sim::campaigns::datacentres::{self, Distances, ROUND_TRIP_MS_MAX, SITES};
use serde_json::json;

use crate::cli::args::SimArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const HEADER: &str = "leader  client  to leader ms  to quorum ms  expected ms  measured ms\n";

/// Runs the clusters, and prints a line for each.
pub(super) fn run(args: &SimArgs) -> Result<(), CliError> {
    let round_trips = <[u64; 3]>::try_from(&args.datacentres[..]).ok();
    let round_trips = round_trips.filter(|all| all.iter().all(|ms| *ms <= ROUND_TRIP_MS_MAX));
    let Some(round_trips) = round_trips else {
        return Err(CliError::usage(format!(
            "--datacentres takes three round trips of up to {ROUND_TRIP_MS_MAX} ms, such as \
             10,50,60"
        )));
    };
    let distances = Distances(round_trips.map(Duration::from_millis));
    let all = datacentres::run(args.seed.unwrap_or(1), &distances)
        .map_err(|violation| CliError::new(Exit::Found, violation.to_string()))?;
    let mut out = Output::stdout();
    if !args.json {
        out.write(HEADER.as_bytes())?;
    }
    for commits in all {
        let (leader, client) = (SITES[commits.leader], SITES[commits.client]);
        let [to_leader, to_quorum, expected, measured] =
            [commits.to_leader, commits.to_quorum, commits.expected, commits.measured]
                .map(|time| time.as_micros() as f64 / 1e3);
        if args.json {
            out.json(&json!({
                "leader": leader,
                "client": client,
                "to_leader_ms": to_leader,
                "to_quorum_ms": to_quorum,
                "expected_ms": expected,
                "measured_ms": measured,
            }))?;
        } else {
            let times = format!("{to_leader:14.3}{to_quorum:14.3}{expected:13.3}{measured:13.3}");
            out.write(format!("{leader:8}{client:6}{times}\n").as_bytes())?;
        }
    }
    out.flush()
}
