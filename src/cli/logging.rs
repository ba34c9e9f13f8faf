//! Sets up the diagnostic log on standard error, filtered by `LOGGOS_LOG`.

use std::fmt;
use std::io::{self, IsTerminal};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::error::CliError;
use super::stderr::LogWriter;

const VARIABLE: &str = "LOGGOS_LOG";

/// The beginnings of the names of the crates that log.
const CRATES: [&str; 8] =
    ["loggos", "axum", "h2", "hyper", "object_store", "reqwest", "tokio", "tower"];

/// Filters name modules. These had other paths in release 0.2.0: the old one below `loggos::`, and
/// the present one.
const MOVED: &[(&str, &str)] = &[
    ("cli::bench", "loggos::cli::tools::bench"),
    ("cli::gateway", "loggos::cli::node::gateway"),
    ("cli::listen", "loggos::cli::node::listen"),
    ("cli::locks", "loggos::cli::client::locks"),
    ("cli::membership", "loggos::cli::admin::membership"),
    ("cli::security", "loggos::cli::node::security"),
    ("cli::serve", "loggos::cli::node::serve"),
    ("cli::sim", "loggos::cli::tools::sim"),
    ("loadgen", "loggos_loadgen"),
    ("log", "loggos_log"),
    ("log::checkpoint", "loggos_log::write::checkpointer"),
    ("log::corruption_flag", "loggos_log::repair::corruption_flag"),
    ("log::held", "loggos_log::repair::held"),
    ("log::preallocate", "loggos_log::space::preallocate"),
    ("log::reclaim", "loggos_log::space::reclaim"),
    ("log::recovery", "loggos_log::recovery::opening"),
    ("log::resource_retry", "loggos_log::space::resource_retry"),
    ("log::scrub", "loggos_log::repair::scrub"),
    ("node", "loggos_node::node"),
    ("node::applier", "loggos_node::node::apply::applier"),
    ("node::backfill", "loggos_node::node::catch_up::backfill"),
    ("node::compaction", "loggos_node::node::upkeep::compaction"),
    ("node::dial", "loggos_node::node::peers::dial"),
    ("node::founding", "loggos_node::node::membership::founding"),
    ("node::log_reader", "loggos_node::node::catch_up::log_reader"),
    ("node::member_file", "loggos_node::node::membership::member_file"),
    ("node::peer_durability", "loggos_node::node::peers::peer_durability"),
    ("node::peers", "loggos_node::node::peers::links"),
    ("node::snapshots", "loggos_node::node::catch_up::snapshots"),
    ("posix", "loggos_sys::posix"),
    ("server", "loggos_node::server"),
    ("sim", "loggos_sim"),
    ("sim::cluster", "loggos_sim::machines::cluster"),
    ("sim::faults", "loggos_sim::driver::faults"),
    ("tls", "loggos_security"),
    ("uring", "loggos_sys::uring"),
];

/// Starts logging, with the `default` filter unless the environment has one.
pub(super) fn init(default: &str) -> Result<(), CliError> {
    let text = std::env::var(VARIABLE).unwrap_or_default();
    let (filter, unknown) = complete(&text, default);
    if let Some(word) = unknown {
        warning!(
            "{VARIABLE}: `{word}` is neither a level nor a module; the levels are off, error, \
             warn, info, debug and trace"
        );
    }
    let filter = EnvFilter::try_new(with_present_paths(&filter)).map_err(|error| {
        CliError::usage(format!("{VARIABLE}={text} is not a valid filter: {error}; try `info`"))
    })?;
    let subscriber =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(LogWriter).with_timer(Timer);
    let subscriber = subscriber.with_ansi(io::stderr().is_terminal());
    subscriber.with_target(false).try_init().map_err(CliError::failed)
}

/// Returns the filter to use, and its first unknown word. `tracing` takes any word for a module and
/// silences all others, so such a filter gets the `default` level unless it has one.
fn complete<'a>(text: &'a str, default: &'a str) -> (String, Option<&'a str>) {
    let mut directives = Vec::from_iter(text.split(',').map(str::trim).filter(|of| !of.is_empty()));
    let is_level = |word: &str| word.parse::<LevelFilter>().is_ok();
    let is_known = |word: &str| {
        is_level(word) || word.contains(['[', ']']) || CRATES.iter().any(|of| word.starts_with(of))
    };
    let unknown = directives.iter().copied().find(|word| !is_known(word));
    if (unknown.is_some() || directives.is_empty()) && !directives.iter().copied().any(is_level) {
        directives.push(default);
    }
    (directives.join(","), unknown)
}

/// Translates the old paths of modules in a filter.
fn with_present_paths(filter: &str) -> String {
    let translate = |directive: &str| {
        let path = directive.trim_start().strip_prefix("loggos::")?;
        let moved = MOVED.iter().filter_map(|(old, new)| Some((*new, path.strip_prefix(old)?)));
        let whole = moved.filter(|(_, rest)| rest.is_empty() || rest.starts_with([':', '=', '[']));
        whole.min_by_key(|(_, rest)| rest.len()).map(|(new, rest)| format!("{new}{rest}"))
    };
    let directives = filter.split(',').map(|old| translate(old).unwrap_or_else(|| old.to_owned()));
    directives.collect::<Vec<_>>().join(",")
}

/// The time of a log line: simulated time while a simulation runs on this thread, else the host's.
struct Timer;

impl FormatTime for Timer {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        #[cfg(feature = "sim")]
        if let Some(now) = loggos_sim::parts::time::of_thread() {
            return write!(w, "{now}");
        }
        SystemTime.format_time(w)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_does_not_silence_the_log() {
        for (text, filter, unknown) in [
            ("", "info", None),
            ("verbose", "verbose,info", Some("verbose")),
            ("node=debug", "node=debug,info", Some("node=debug")),
            ("error,verbose", "error,verbose", Some("verbose")),
            ("WARN, loggos_log=debug", "WARN,loggos_log=debug", None),
            ("loggos_node", "loggos_node", None),
        ] {
            assert_eq!(complete(text, "info"), (filter.to_owned(), unknown));
        }
    }

    #[test]
    fn old_module_paths_are_translated() {
        for (old, new) in [
            ("warn,loggos::node=debug", "warn,loggos_node::node=debug"),
            ("loggos::node::dial=debug", "loggos_node::node::peers::dial=debug"),
            ("loggos::log,loggos::loadgen::run=off", "loggos_log,loggos_loadgen::run=off"),
            ("loggos::server[group{id=1}]=trace", "loggos_node::server[group{id=1}]=trace"),
        ] {
            assert_eq!(with_present_paths(old), new);
        }
        for unchanged in ["info", "loggos=debug", "loggos::logic=off", "loggos_log=debug"] {
            assert_eq!(with_present_paths(unchanged), unchanged);
        }
    }
}
