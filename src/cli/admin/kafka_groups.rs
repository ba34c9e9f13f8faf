//! `loggos kafka groups`: Kafka's consumer groups and their lag.

use loggos_kafka::groups::report::{GroupReport, read_all};

use super::status::write_rows;
use crate::cli::args::KafkaGroupsArgs;
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// Clients choose their own names, of almost any length. `--json` prints them in full.
const CELL_CHARS_MAX: usize = 1024;

pub(crate) fn run(args: &KafkaGroupsArgs) -> Result<(), CliError> {
    let groups = connect(&args.target)?.block_on(async |client| read_all(client).await);
    let mut groups = groups.map_err(CliError::failed)?;
    if let Some(name) = &args.group {
        groups.retain(|group| group.name == *name);
        if groups.is_empty() {
            return Err(CliError::failed(format!("there is no consumer group {name:?}")));
        }
    }
    let mut output = Output::stdout();
    if args.json {
        groups.iter().try_for_each(|group| output.json(group))?;
    } else {
        output.write(summary(&groups).as_bytes())?;
        if args.group.is_some() {
            output.write(details(&groups[0]).as_bytes())?;
        }
    }
    output.flush()
}

fn summary(groups: &[GroupReport]) -> String {
    let rows = groups.iter().map(|group| {
        let GroupReport { name, state, generation, members, partitions, lag, .. } = group;
        [
            cell(name),
            cell(state),
            cell(generation),
            cell(members.len()),
            cell(partitions.len()),
            cell(lag),
        ]
    });
    table(["group", "state", "generation", "members", "partitions", "lag"], rows)
}

fn details(group: &GroupReport) -> String {
    let partitions = group.partitions.iter().map(|it| {
        let (offset, lag, member) =
            (optional(it.offset), optional(it.lag), optional(it.member.as_ref()));
        [cell(&it.topic), cell(it.partition), offset, cell(it.end_offset), lag, member]
    });
    let members = group.members.iter().map(|it| {
        [cell(&it.id), optional(it.instance_id.as_ref()), cell(&it.client_id), cell(&it.host)]
    });
    let partitions = table(["topic", "partition", "offset", "end", "lag", "member"], partitions);
    format!("\n{partitions}\n{}", table(["member", "instance", "client", "host"], members))
}

/// Clients choose the names, so control characters must not reach the terminal.
fn cell(value: impl ToString) -> String {
    value.to_string().escape_debug().take(CELL_CHARS_MAX).collect()
}

fn optional(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), cell)
}

fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut text = String::new();
    write_rows(&Vec::from_iter([head.map(str::to_owned)].into_iter().chain(rows)), &mut text);
    text
}
