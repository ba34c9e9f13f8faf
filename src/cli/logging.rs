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

/// The name prefixes of the crates that write log messages.
const CRATES: [&str; 8] =
    ["loggos", "axum", "h2", "hyper", "object_store", "reqwest", "tokio", "tower"];

/// Filters name modules. These pairs give the path in an earlier release, and the present one.
const MOVED: &[(&str, &str)] = &[
    ("loggos::cli::bench", "loggos::cli::tools::bench"),
    ("loggos::cli::gateway", "loggos::cli::node::gateway"),
    ("loggos::cli::listen", "loggos::cli::node::listen"),
    ("loggos::cli::locks", "loggos::cli::client::locks"),
    ("loggos::cli::membership", "loggos::cli::admin::membership"),
    ("loggos::cli::security", "loggos::cli::node::security"),
    ("loggos::cli::serve", "loggos::cli::node::serve"),
    ("loggos::cli::sim", "loggos::cli::tools::sim"),
    ("loggos::loadgen", "loggos_loadgen"),
    ("loggos::log", "loggos_log"),
    ("loggos::log::checkpoint", "loggos_log::write::checkpointer"),
    ("loggos::log::corruption_flag", "loggos_log::repair::corruption_flag"),
    ("loggos::log::held", "loggos_log::repair::held"),
    ("loggos::log::preallocate", "loggos_log::space::preallocate"),
    ("loggos::log::reclaim", "loggos_log::space::reclaim"),
    ("loggos::log::recovery", "loggos_log::recovery::opening"),
    ("loggos::log::resource_retry", "loggos_log::space::resource_retry"),
    ("loggos::log::scrub", "loggos_log::repair::scrub"),
    ("loggos::node", "loggos_node::node"),
    ("loggos::node::applier", "loggos_node::node::apply::applier"),
    ("loggos::node::backfill", "loggos_node::node::catch_up::backfill"),
    ("loggos::node::compaction", "loggos_node::node::upkeep::compaction"),
    ("loggos::node::dial", "loggos_node::node::peers::dial"),
    ("loggos::node::founding", "loggos_node::node::membership::founding"),
    ("loggos::node::log_reader", "loggos_node::node::catch_up::log_reader"),
    ("loggos::node::member_file", "loggos_node::node::membership::member_file"),
    ("loggos::node::peer_durability", "loggos_node::node::peers::peer_durability"),
    ("loggos::node::peers", "loggos_node::node::peers::links"),
    ("loggos::node::snapshots", "loggos_node::node::catch_up::snapshots"),
    ("loggos::posix", "loggos_sys::posix"),
    ("loggos::server", "loggos_node::server"),
    ("loggos::sim", "loggos_sim"),
    ("loggos::sim::cluster", "loggos_sim::machines::cluster"),
    ("loggos::sim::faults", "loggos_sim::driver::faults"),
    ("loggos::tls", "loggos_security"),
    ("loggos::uring", "loggos_sys::uring"),
    ("loggos_gateway::compression", "loggos_gateway::common::compression"),
    ("loggos_gateway::follow", "loggos_gateway::json::follow"),
    ("loggos_gateway::refusals", "loggos_gateway::serving::refusals"),
    ("loggos_gateway::server", "loggos_gateway::serving::server"),
    ("loggos::backup", "loggos_backup"),
    ("loggos::buckets", "loggos_stores::buckets"),
    ("loggos::tier", "loggos_stores::tier"),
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

/// Returns the filter to use and its first unknown word. `tracing` treats an unknown word as a
/// module name and silences all other modules, so the `default` level is added if none is given.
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
        let path = directive.trim_start();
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
