//! `loggos backup` and `loggos restore`: progress, reports and exit codes around `backup/`.

mod from_tier;
mod objections;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_backup::{
    BackupError, Contents, Marker, Point, RestorePlan, RestoreTarget, Selection, Store,
    TakeOptions, end_restore, load_points, take_point,
};
use loggos_client::ClientOptions;
use loggos_client::blocking::Client;
use loggos_io::tier::{TierError, TierErrorKind};
use loggos_stores::directory::Volatility;
use loggos_sys::uring::host::allows_volatile_by_environment;
use serde::Serialize;
use serde_json::json;

use self::objections::Objection;
use crate::cli::args::{BackupArgs, RestoreArgs, TargetArgs, TimeOfDay};
use crate::cli::client::logs::utc;
use crate::cli::client::targets::{connect, connect_with};
use crate::cli::error::{CliError, Exit};
use crate::cli::node::format::make_folder;
use crate::cli::output::{Output, write_rows};

/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Returns a callback that counts bytes, prints progress, and throttles to `bytes_per_s`.
fn progress(done: &'static str, bytes_per_s: u64) -> impl FnMut(u64) {
    let (mut began, mut total, mut due) = (None, 0, PROGRESS_INTERVAL);
    move |bytes| {
        // Time spent on earlier phases must not allow a burst.
        let began = began.get_or_insert_with(Instant::now);
        total += bytes;
        let (took, permitted) = (began.elapsed(), total as f64 / bytes_per_s as f64);
        std::thread::sleep(Duration::from_secs_f64(permitted).saturating_sub(took));
        if took >= due {
            due = took + PROGRESS_INTERVAL;
            note!("{} s: {} MB {done}", took.as_secs(), total / 1_000_000);
        }
    }
}

fn warn_of(omissions: &[String]) {
    for omission in omissions {
        note!("warning: {omission}");
    }
}

/// Converts an error that occurred before anything was changed.
fn failed(error: BackupError) -> CliError {
    let exit = match error {
        BackupError::Damaged { .. } | BackupError::MissingRecord(..) => Exit::Found,
        BackupError::Tier(TierError { kind: TierErrorKind::Damaged, .. }) => Exit::Found,
        BackupError::NewerVersion(_) => Exit::NewerVersion,
        _ => Exit::Failed,
    };
    CliError::new(exit, error)
}

/// The printed summary of a backup point.
#[derive(Debug, Serialize)]
struct PointReport {
    point: usize,
    /// The backup's slot in each group that has logs.
    slots: BTreeMap<u16, u64>,
    ended_ms: u64,
    logs: usize,
    records: u64,
    bytes: u64,
    key_spaces: usize,
    keys: u64,
}

impl PointReport {
    fn of(point: &Point) -> PointReport {
        PointReport {
            point: point.number,
            slots: point.slots(),
            ended_ms: point.ended_ms,
            logs: point.logs.len(),
            records: point.record_objects().map(|object| object.records).sum(),
            bytes: point.record_objects().map(|object| object.bytes).sum(),
            key_spaces: point.key_spaces.len(),
            keys: point.key_spaces.iter().flat_map(|of| &of.objects).map(|of| of.records).sum(),
        }
    }

    fn line(&self) -> String {
        let PointReport { point, slots, logs, records, bytes, .. } = self;
        let slots = slots.values().map(u64::to_string).collect::<Vec<_>>().join(", ");
        let (time, new) = (utc(self.ended_ms), format!("{records} new records, {bytes} bytes"));
        let keys = match self.key_spaces {
            0 => String::new(),
            spaces => format!("; {} keys in {spaces} key spaces", self.keys),
        };
        format!("point {point} of {time}, at slot {slots}: {logs} logs, {new}{keys}")
    }
}

/// Adds a backup point to a backup set.
pub(crate) fn backup(args: &BackupArgs) -> Result<(), CliError> {
    let store = Store::at(&args.to).map_err(CliError::usage)?;
    let client = connect(&args.target)?;
    if let Some(folder) = store.folder() {
        make_folder(folder).map_err(|error| CliError::usage(format!("{}: {error}", args.to)))?;
        let is_allowed = |risk: &Volatility| {
            args.allow_volatile
                || *risk == Volatility::Container && allows_volatile_by_environment()
        };
        if let Some(risk) = store.volatility().map_err(failed)?.filter(|risk| !is_allowed(risk)) {
            let to = &args.to;
            return Err(CliError::usage(format!("{to} {risk}, or add --allow-volatile")));
        }
    }
    let options = TakeOptions {
        attempts: args.attempts,
        allows_skew: args.allow_skew,
        allows_partial: args.allow_partial,
    };
    let take = |in_store: Option<&mut dyn FnMut(u64)>| {
        take_point(&client, &store, options, progress("copied", args.bytes_per_s), in_store)
    };
    let mut in_store = progress("copied inside the store", u64::MAX);
    let taken = match take(if args.through_nodes { None } else { Some(&mut in_store) }) {
        Err(BackupError::TierCopy(why)) => {
            note!(
                "warning: reading tiered records through the nodes instead of copying them: {why}"
            );
            take(None)
        }
        taken => taken,
    };
    let point = taken.map_err(failed)?;
    warn_of(&Vec::from_iter(point.history_warning().into_iter().chain(point.omissions())));
    let (report, mut output) = (PointReport::of(&point), Output::stdout());
    output.set_effect(format!("point {} was written", point.number));
    if args.json {
        output.json(&report)?
    } else {
        output.line(&report.line())?
    }
    output.flush()
}

/// Verifies a backup set, then restores it unless `--check` is given.
pub(crate) fn restore(args: &RestoreArgs) -> Result<(), CliError> {
    if args.abandon {
        return abandon(args);
    }
    if let Some(url) = &args.from_tier {
        return from_tier::restore(url, args);
    }
    let store =
        Store::at(args.from.as_ref().expect("clap requires a source")).map_err(CliError::usage)?;
    let mut points = load_points(&store, args.point).map_err(failed)?;
    let mut until_ms = args.until.map(|time| time.to_ms(crate::cli::args::now_ms()));
    if points.is_empty() {
        return Err(failed(BackupError::NoPoint));
    }
    let age_ms = match args.until {
        Some(TimeOfDay::Ago(age_ms)) => Some(age_ms),
        _ => None,
    };
    let target = connect_to_target(args)?;
    // The same flags must select the same data, although time has passed and the set has grown.
    if let Some((_, marker)) = target.as_ref().filter(|_| args.resume)
        && let Some(begun) = &marker.origin
    {
        if args.point.is_none() {
            begun.drop_later_points(&mut points);
        }
        until_ms = age_ms.and_then(|age_ms| begun.time_of_age(age_ms)).or(until_ms);
    }
    let selection =
        Selection::new(&store, &points, until_ms, args.bump_revision).map_err(failed)?;
    let plan = selection.plan().with_until_age(age_ms).allowing_expiry(args.apply_retention);
    let plan = if args.without_tokens { plan.without_tokens() } else { plan };
    let plan = if args.without_retention { plan.without_retention() } else { plan };
    let target =
        target.map(|(client, marker)| check_target(client, marker, &plan, args)).transpose()?;
    let contents = plan.verify(progress("verified", u64::MAX)).map_err(failed)?;
    if let Some(until_ms) = until_ms.filter(|_| selection.is_too_early(&contents)) {
        return Err(CliError::failed(format!(
            "--until {} would restore nothing: the set has no record or key of that time; its \
             points are from {} to {}",
            utc(until_ms),
            utc(points[0].ended_ms),
            utc(points[points.len() - 1].ended_ms),
        )));
    }
    let verb = if args.check { "would restore" } else { "restoring" };
    note!("{verb} {}", describe(selection.last_point(), until_ms, &contents));
    warn_of(&selection.omissions());
    let objections = objections::of_selection(&selection, args);
    let mut output = write_plan(target, (&plan, &contents), objections, args)?;
    report(&mut output, &points, &contents, args.json)?;
    output.flush()
}

fn abandon(args: &RestoreArgs) -> Result<(), CliError> {
    let was_unfinished = connect_as_restore(args)?.block_on(end_restore).map_err(|error| {
        CliError::unknown(format!("{error}; some groups may be open: run the command again"))
    })?;
    if !was_unfinished {
        return Err(CliError::failed("the cluster has no unfinished restore"));
    }
    note!("the cluster now serves its partly restored data");
    Ok(())
}

fn connect_as_restore(args: &RestoreArgs) -> Result<Client, CliError> {
    let (target, credentials) = (args.target.clone(), args.credentials.clone());
    let target = TargetArgs { target, timeout: args.timeout, credentials };
    connect_with(&target, ClientOptions::for_restore)
}

/// With `--check`, there is no target.
fn connect_to_target(args: &RestoreArgs) -> Result<Option<(Client, Marker)>, CliError> {
    if args.check {
        return Ok(None);
    }
    let client = connect_as_restore(args)?;
    let marker = client.block_on(Marker::read).map_err(failed)?;
    Ok(Some((client, marker)))
}

fn check_target(
    client: Client,
    marker: Marker,
    plan: &RestorePlan<'_>,
    args: &RestoreArgs,
) -> Result<RestoreTarget, CliError> {
    RestoreTarget::new(client, marker, plan, args.resume, args.timeout.saturating_mul(2))
        .map_err(failed)
}

/// Restores the plan if there is a target. Returns the output for the report.
fn write_plan(
    target: Option<RestoreTarget>,
    (plan, contents): (&RestorePlan<'_>, &Contents),
    mut objections: Vec<Objection>,
    args: &RestoreArgs,
) -> Result<Output, CliError> {
    let source = if args.from_tier.is_some() { "the tier" } else { "the set" };
    let writes = target.as_ref().is_some_and(|target| !target.only_compares());
    objections.extend(objections::of_contents(contents, args));
    objections::settle(objections, writes)?;
    let mut output = Output::stdout();
    if let Some(target) = target {
        target.check_again(plan).map_err(failed)?;
        let only_compares = target.only_compares();
        if only_compares {
            note!("the cluster has no unfinished restore, so it is only compared with {source}");
        }
        target.restore(plan, contents, progress("restored", u64::MAX)).map_err(|error| {
            if only_compares {
                return CliError::unknown(format!(
                    "{error}; nothing was changed. Only if an earlier version began a restore here \
                     and never finished it, finish it with that version"
                ));
            }
            let advice = match error {
                BackupError::NoRoom(_)
                | BackupError::TimestampsLost
                | BackupError::TierChanged
                | BackupError::CatalogUnreadable(_)
                | BackupError::AlreadyTrimmed(_) => "",
                BackupError::Differs(_) => {
                    ": unless an earlier run has finished, restore to a new cluster"
                }
                _ => ": run the command again with --resume",
            };
            CliError::unknown(format!("{error}; {source} may be partly restored{advice}"))
        })?;
        output.set_effect(format!("{source} was restored"));
    }
    Ok(output)
}

/// Says what a restore is about to write.
fn describe(point: &Point, until_ms: Option<u64>, contents: &Contents) -> String {
    let time = match until_ms {
        Some(until_ms) => utc(until_ms),
        None => format!("point {} ({})", point.number, utc(point.ended_ms)),
    };
    format!(
        "cluster {} as of {time}: {} records in {} logs, {} keys and {} leases in {} key spaces, \
         {} access tokens",
        point.cluster_id,
        contents.records(),
        contents.logs.len(),
        contents.keys(),
        contents.key_spaces.iter().map(|space| space.leases).sum::<usize>(),
        contents.key_spaces.len(),
        contents.access_tokens,
    )
}

fn report(
    output: &mut Output,
    points: &[Point],
    Contents { logs, key_spaces, access_tokens, .. }: &Contents,
    json: bool,
) -> Result<(), CliError> {
    let points: Vec<_> = points.iter().map(PointReport::of).collect();
    if json {
        let logs = logs
            .iter()
            .map(|log| json!({ "name": log.name, "first": log.first, "tail": log.tail }));
        let logs: Vec<_> = logs.collect();
        return output.json(&json!({
            "points": points, "logs": logs, "key_spaces": key_spaces, "access_tokens": access_tokens
        }));
    }
    points.iter().try_for_each(|point| output.line(&point.line()))?;
    let mut rows = vec![["log", "first", "tail"].map(str::to_owned)];
    rows.extend(
        logs.iter().map(|log| [log.name.clone(), log.first.to_string(), log.tail.to_string()]),
    );
    let mut text = "\n".to_owned();
    write_rows(&rows, &mut text);
    if !key_spaces.is_empty() {
        let mut rows = vec![["key space", "revision", "keys", "leases"].map(str::to_owned)];
        rows.extend(key_spaces.iter().map(|of| {
            [of.name.clone(), of.revision.to_string(), of.keys.to_string(), of.leases.to_string()]
        }));
        text.push('\n');
        write_rows(&rows, &mut text);
    }
    output.write(text.as_bytes())
}
