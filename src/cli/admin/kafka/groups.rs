//! `loggos kafka groups` and `loggos kafka seek`: shows and moves consumer groups.

use loggos_kafka::groups::report::{GroupReport, read_all};

use super::cells::{cell, optional, table};
use super::operator::{as_operator, of_read, unfinished};
use crate::cli::args::{KafkaGroupsArgs, SeekArgs, TargetArgs};
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::Output;

fn read(target: &TargetArgs) -> Result<Vec<GroupReport>, CliError> {
    connect(target)?.block_on(async |client| read_all(client).await).map_err(of_read)
}

pub(super) fn show(args: &KafkaGroupsArgs) -> Result<(), CliError> {
    let mut groups = read(&args.target)?;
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

pub(super) fn seek(args: &SeekArgs) -> Result<(), CliError> {
    let SeekArgs { group, topic, partition, .. } = args;
    if read(&args.target)?.iter().any(|it| it.name == *group && !it.members.is_empty()) {
        let text = format!(
            "the group {group:?} has members; stop its consumers, or wait for their session \
             timeout if they have crashed"
        );
        if !args.dry_run {
            return Err(CliError::failed(text));
        }
        note!("loggos: warning: {text}");
    }
    let moves = as_operator(&args.target, async |operator| {
        let moves = operator.plan_seek(group, topic, partition, args.destination()).await?;
        if moves.is_empty() {
            return Err(
                format!("the group {group:?} has no offsets; use --topic to give it some").into()
            );
        }
        let committed = if args.dry_run { Ok(()) } else { operator.seek(group, &moves).await };
        Ok(committed.map(|()| moves).map_err(|error| unfinished(&*error)))
    })??;
    let mut output = Output::stdout();
    if args.json {
        moves.iter().try_for_each(|moved| output.json(moved))?;
    } else {
        let rows = moves
            .iter()
            .map(|it| [cell(&it.topic), cell(it.partition), optional(it.from), cell(it.to)]);
        output.write(table(["topic", "partition", "from", "to"], rows).as_bytes())?;
    }
    output.flush()
}
