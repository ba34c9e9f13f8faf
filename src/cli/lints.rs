//! Finds arguments that are valid, but have no effect or are probably not read as the user meant.
//!
//! A slip that would make the command do something unintended is refused. The other findings
//! are warnings, because scripts often pass the same flags and variables to several commands.

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use clap::Arg;

use crate::cli::args::{Invocation, TimeOfDay};
use crate::cli::client::logs::utc;
use crate::cli::error::CliError;
use crate::cli::node::settings::variable_of;

const CREDENTIALS: [&str; 4] = ["tls_ca", "tls_cert", "tls_key", "token_file"];
/// Environment variables that are read independently of a command's flags.
const VARIABLES: [&str; 6] = [
    "LOGGOS_ALLOW_VOLATILE",
    "LOGGOS_INSECURE",
    "LOGGOS_LOG",
    "LOGGOS_PROFILE",
    "LOGGOS_TARGET",
    "LOGGOS_TOKEN",
];
/// Flags that choose or protect the data. A command must not run without one that was intended.
const GUARDS: [&str; 7] =
    ["target", "space", "fence", "if_tail", "if_epoch", "dry_run", "root_token_file"];
/// Smaller timestamps of records are counters rather than times in the wrong unit.
const SECONDS_MIN: u64 = 1_000_000_000;
/// From 1973 to 5138. A present time in seconds or microseconds is outside this range.
const PLAUSIBLE_MS: Range<u64> = 100_000_000_000..100_000_000_000_000;

/// The warnings for a command line. `variables` are the names of the variables that are set.
///
/// # Errors
/// Exit 2 for a slip.
pub(crate) fn check(line: &Invocation, variables: &[String]) -> Result<Vec<String>, CliError> {
    let name =
        |arg: &Arg| arg.get_long().map_or_else(|| arg.to_string(), |long| format!("--{long}"));
    if let Some((arg, why)) = line.given().find_map(|arg| Some((arg, slip(line, arg)?))) {
        return Err(CliError::usage(format!("{} {why}", name(arg))));
    }
    let of_flags = line.given().filter_map(|arg| {
        let unused = unused(line, arg).map(|when| format!("has no effect {when}"));
        Some(format!("{} {}", name(arg), unused.or_else(|| surprising(line, arg))?))
    });
    let mut warnings = Vec::from_iter(of_flags);
    for (id, text) in variables.iter().filter_map(|name| unread(line, name)) {
        if GUARDS.contains(&id) || CREDENTIALS.contains(&id) {
            return Err(CliError::usage(text));
        }
        warnings.push(text);
    }
    Ok(warnings)
}

/// The circumstance that leaves this flag without an effect.
fn unused(line: &Invocation, arg: &Arg) -> Option<&'static str> {
    let (id, has) = (arg.get_id().as_str(), |id| line.has(id));
    let is_credential = CREDENTIALS.contains(&id);
    let is_one_of = |ids: &[&str]| ids.contains(&id);
    let only_appends = || line.matches.get_one("append_percent") == Some(&100u8);
    Some(match (line.name.as_str(), id) {
        ("bench", "level" | "read_from") if only_appends() => "without reads; see --append-percent",
        ("bench", "data") if (has("target") || has("null")) && !has("floor") => {
            "without an embedded cluster or --floor"
        }
        ("bench", _) if is_credential && !has("target") => "without --target",
        ("format", _) if is_credential && !has("join") => "without --join",
        ("restore" | "migrate", _) if (is_credential || id == "timeout") && has("check") => {
            "with --check"
        }
        ("cluster upgrade", "if_epoch" | "wait") if !has("finalize") => "without --finalize",
        ("elect", "ttl") if !has("value") => "without a VALUE to campaign with",
        ("serve", "gateway_compression") | ("gateway", "compression")
            if !has("http") && !has("kafka") && line.values(id).ne(["none"]) =>
        {
            "without --http or --kafka"
        }
        ("serve", "zero_copy_send") if has("tls_ca") => "with TLS",
        ("sim", "json") => return None,
        ("sim", _) if has("explore") && !is_one_of(&["explore", "worlds"]) => "with --explore",
        ("sim", _) if has("datacentres") && !is_one_of(&["datacentres", "seed"]) => {
            "with --datacentres"
        }
        ("sim", "runs" | "violations_max" | "history" | "shrink") if has("mutants") => {
            "with --mutants"
        }
        ("sim", "runs" | "violations_max" | "threads") if has("shrink") => "with --shrink",
        _ => return None,
    })
}

/// Why the value is almost certainly not read as the user meant, and how to write it.
fn slip(line: &Invocation, arg: &Arg) -> Option<String> {
    let id = arg.get_id().as_str();
    let text = line.values(id).next()?;
    let is_time = line.matches.try_get_one::<TimeOfDay>(id).is_ok();
    let is_path = arg.get_value_names()?.iter().any(|of| of.contains("DIR") || of.contains("FILE"));
    let misdated = |min: u64, advice: &str| {
        let ms = text.parse().ok().filter(|ms| *ms >= min && !PLAUSIBLE_MS.contains(ms))?;
        Some(format!("{text} would be milliseconds since 1970, which is {}; {advice}", utc(ms)))
    };
    match (line.name.as_str(), id) {
        (_, "until") if text.contains('-') && !text.contains(':') => Some(format!(
            "{text} could be the start or the end of that day; write {text}T00:00Z or \
             {text}T23:59:59.999Z"
        )),
        (_, "timestamp") => misdated(SECONDS_MIN, "add the suffix `ms` if you mean that"),
        _ if is_time => misdated(1, "write an age such as 2h, or a date"),
        _ if is_path && text.starts_with("~/") => Some(format!(
            "{text} is in a directory named `~`, not in your home directory; write $HOME or ./~"
        )),
        ("cert node" | "cert client", "hosts") => {
            let odd = line.values(id).map(str::trim).find(|host| !is_host(host))?;
            Some(format!("{odd} is not a name or an IP address, so no client would match it"))
        }
        ("append", "key") if line.values("headers").any(|header| header.starts_with("key=")) => {
            Some("and --header both set the header `key`; give only one".to_owned())
        }
        ("kv txn", "otherwise") if !line.has("conditions") => {
            Some("never runs without --if; use --then".to_owned())
        }
        ("lock" | "elect", "name") if text.is_empty() => Some("is empty".to_owned()),
        _ => None,
    }
}

/// How the value is adjusted, if the user may not expect it.
fn surprising(line: &Invocation, arg: &Arg) -> Option<String> {
    let id = arg.get_id().as_str();
    let text = line.values(id).next()?;
    match (line.name.as_str(), id) {
        (_, "ttl") => {
            let ttl: &Duration = line.matches.try_get_one(id).ok()??;
            (ttl.subsec_nanos() > 0).then(|| format!("{text} is rounded up to whole seconds"))
        }
        ("cert node" | "cert client", "hosts") => line.values(id).map(str::trim).find_map(|text| {
            let (host, _) = loggos_protocol::split_address(text)?;
            Some(format!("{text} is read as {host}, because a certificate names no ports"))
        }),
        ("sim", "nodes_max" | "clients_max" | "violations_max" | "threads") if text == "0" => {
            Some("0 is raised to 1".to_owned())
        }
        _ => None,
    }
}

fn is_host(text: &str) -> bool {
    loggos_protocol::split_address(text).is_some()
        || text.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || !text.contains([':', '/', ' ', ';'])
}

/// Describes a variable that is named after one of the command's flags, but is not read. Also
/// returns the id of that flag.
fn unread<'a>(line: &'a Invocation, variable: &str) -> Option<(&'a str, String)> {
    let flags = line.definition.get_arguments().filter_map(|arg| Some((arg, arg.get_long()?)));
    let distance = |long| strsim::osa_distance(variable, &variable_of(long));
    let (arg, long) = flags.min_by_key(|(_, long)| distance(long))?;
    let id = arg.get_id().as_str();
    let is_read = line.name == "serve" || arg.get_env().is_some() || CREDENTIALS.contains(&id);
    let text = match distance(long) {
        _ if line.has(id) || VARIABLES.contains(&variable) => return None,
        0 if !is_read => format!("this command does not read {variable}; use --{long}"),
        1 if is_read => format!("{variable} is unknown; did you mean {}?", variable_of(long)),
        _ => return None,
    };
    Some((id, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words that begin with `LOGGOS_` are variables.
    fn check_line(line: &str) -> Result<Vec<String>, CliError> {
        let words = ["loggos"].into_iter().chain(line.split(' ')).map(str::to_owned);
        let (variables, words): (Vec<_>, Vec<_>) = words.partition(|of| of.starts_with("LOGGOS_"));
        check(&Invocation::parse(words).unwrap().1, &variables)
    }

    fn warnings_of(line: &str) -> Vec<String> {
        check_line(line).unwrap()
    }

    #[test]
    fn a_flag_is_reported_until_it_has_an_effect() {
        for (line, remedy) in [
            ("bench --level=lease", "--append-percent=50"),
            ("bench --read-from=any", "--append-percent=50"),
            ("bench --tls-ca=f", "--target=a"),
            ("bench --target=a --data=d", "--floor"),
            ("cluster upgrade --if-epoch=1", "--finalize"),
            ("elect chief --ttl=5", "me"),
            ("serve --data=d --gateway-compression=lz4", "--http=a:1"),
            ("gateway --etcd=a:1 --compression=lz4", "--http=a:2"),
        ] {
            let flag = line.rsplit([' ', '=']).nth(1).unwrap();
            assert!(warnings_of(line)[0].starts_with(&format!("{flag} has no effect")), "{line}");
            assert!(warnings_of(&format!("{line} {remedy}")).is_empty(), "{line}");
        }
    }

    #[test]
    fn slips_are_refused() {
        for (line, expected) in [
            ("read --since 1700000000", "which is 1970-01-20T"),
            ("audit --since 20260131", "which is 1970-01-01T"),
            ("append --timestamp 1700000000000000", "the suffix `ms`"),
            ("append --key a --header key=b", "give only one"),
            ("backup --to=~/set", "not in your home"),
            ("restore --from d --target a --until 2026-01-31", "the start or the end"),
            ("lock  -- true", "<NAME> is empty"),
            ("kv txn --else=x", "without --if"),
            ("cert client c --host https://a", "no client would match"),
            ("LOGGOS_SPACE kv del --all", "use --space"),
            ("LOGGOS_TARGETS tail", "did you mean LOGGOS_TARGET?"),
        ] {
            let error = check_line(line).expect_err(line);
            assert!(error.message.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn harmless_mistakes_are_reported() {
        for (line, expected) in [
            ("kv put k v --ttl 500ms", "rounded up"),
            ("restore --from d --check --timeout 0", "with --check"),
            ("migrate --from d --check --timeout 0", "with --check"),
            ("cert node 1 --host ::1,a:7400", "a:7400 is read as a,"),
            #[cfg(feature = "sim")]
            ("sim --explore --threads 2", "--threads has no effect"),
            ("LOGGOS_JSON tail", "use --json"),
            ("LOGGOS_SCRUB_DAY serve --data d", "did you mean LOGGOS_SCRUB_DAYS?"),
        ] {
            let found = warnings_of(line);
            assert!(found.len() == 1 && found[0].contains(expected), "{line}: {found:?}");
        }
        for line in [
            "LOGGOS_LOG LOGGOS_TARGET LOGGOS_TLS_CA LOGGOS_DATA read --since 1700000000000 --to 5",
            "LOGGOS_SERVICE_HOST LOGGOS_HTTP serve --data d --gateway-compression none",
            "LOGGOS_SPACE kv put ~/k -5 --ttl 1.5h --space s",
            "append --timestamp 1700000000ms",
        ] {
            assert_eq!(warnings_of(line), [""; 0], "{line}");
        }
    }
}
