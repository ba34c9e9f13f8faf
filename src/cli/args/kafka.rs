//! The flags of `loggos kafka`.

use clap::{ArgGroup, Args, Subcommand};
use loggos_kafka::operator::{Destination, NewSetting};

use super::client::TargetArgs;
use super::time_of_day::{TimeOfDay, now_ms};

/// What `loggos kafka` does.
#[derive(Debug, Subcommand)]
pub(crate) enum KafkaCommand {
    /// Prints the consumer groups and their lag, or the partitions and members of one group
    Groups(KafkaGroupsArgs),
    /// Lists, creates, describes, changes and deletes topics
    #[command(subcommand, alias = "topic")]
    Topics(TopicsCommand),
    /// Moves a consumer group to the start, the end, an offset or a time
    Seek(SeekArgs),
}

#[derive(Debug, Args)]
pub(crate) struct KafkaGroupsArgs {
    /// The group to show in detail
    pub group: Option<String>,
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print one JSON object per group, with its partitions and members
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TopicsCommand {
    /// Prints the topics and their sizes
    #[command(alias = "ls")]
    List {
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// Print one JSON object per topic, with its partitions, settings and lag
        #[arg(long)]
        json: bool,
    },
    /// Prints a topic's partitions and settings, and the lag of its consumer groups
    #[command(alias = "show")]
    Describe {
        /// The name of the topic
        topic: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// Print one JSON object per topic, with its partitions, settings and lag
        #[arg(long)]
        json: bool,
    },
    /// Creates a topic, which must not exist yet
    Create(TopicChangeArgs),
    /// Changes a topic's settings, or adds partitions
    #[command(group = ArgGroup::new("change").required(true).multiple(true)
        .args(["settings", "partitions", "unset"]))]
    Set {
        /// The topic and its new values.
        #[command(flatten)]
        change: TopicChangeArgs,
        /// Return this setting to its default
        #[arg(long, value_name = "NAME")]
        unset: Vec<String>,
        /// Change the retention or the cleanup policy even if the topic has records
        #[arg(long)]
        yes: bool,
    },
    /// Deletes a topic with all its records
    Delete {
        /// The name of the topic
        topic: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// Delete the topic even if it has records
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct TopicChangeArgs {
    /// The name of the topic
    pub topic: String,
    /// Kafka's topic settings, such as retention.ms=7d or retention.bytes=1GiB
    #[arg(value_name = "NAME=VALUE", value_parser = setting)]
    pub settings: Vec<NewSetting>,
    /// The total number of partitions [default for a new topic: 1]
    #[arg(long, short, value_name = "N", value_parser = loggos_flags::number::<i32>)]
    pub partitions: Option<i32>,
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
}

fn setting(text: &str) -> Result<NewSetting, &'static str> {
    let (name, value) =
        text.split_once('=').ok_or("expected NAME=VALUE, as in retention.ms=1000")?;
    let (name, has_unit) = (name.trim(), value.trim().ends_with(char::is_alphabetic));
    let number = match name.rsplit('.').next() {
        Some("ms") if has_unit => loggos_flags::duration(value).map(|time| time.as_millis()),
        Some("bytes") if has_unit => loggos_flags::bytes(value).map(u128::from),
        _ => None,
    };
    Ok((name.to_owned(), Some(number.map_or(value.to_owned(), |number| number.to_string()))))
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("destination").required(true).args(["to", "to_time"]))]
pub(crate) struct SeekArgs {
    /// The consumer group, whose consumers must be stopped
    #[arg(value_parser = group_name)]
    pub group: String,
    /// Where to continue: start, end or an offset
    #[arg(long, value_name = "WHERE", value_parser = destination)]
    to: Option<Destination>,
    /// Continue at the first record with this timestamp or a later one: an age (30m, 2h), a date
    /// such as 2026-01-31 (in UTC) or 2026-01-31T12:00:00Z, or milliseconds since 1970
    #[arg(long, value_name = "TIME", value_parser = seek_time)]
    to_time: Option<TimeOfDay>,
    /// Only these topics [default: those in which the group has offsets]
    #[arg(long, alias = "topics", value_name = "NAME", value_delimiter = ',',
        value_parser = loggos_flags::item::<String>)]
    pub topic: Vec<String>,
    /// Only these partitions [default: all]
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = loggos_flags::item::<i32>)]
    pub partition: Vec<i32>,
    /// Print the new offsets without committing them
    #[arg(long)]
    pub dry_run: bool,
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print one JSON object per partition
    #[arg(long)]
    pub json: bool,
}

impl SeekArgs {
    pub(crate) fn destination(&self) -> Destination {
        let time = self.to_time.map(|time| Destination::TimeMs(time.to_ms(now_ms())));
        self.to.or(time).expect("one of the two flags is required")
    }
}

/// A time in seconds would be read as one in 1970, and would rewind the group to its start.
fn seek_time(text: &str) -> Result<TimeOfDay, &'static str> {
    match text.parse::<u64>() {
        Ok(1_000_000_000..10_000_000_000) => Err("this looks like seconds; expected milliseconds"),
        _ => text.parse(),
    }
}

fn group_name(text: &str) -> Result<String, &'static str> {
    (1..=1024).contains(&text.len()).then(|| text.to_owned()).ok_or("expected 1 to 1,024 bytes")
}

fn destination(text: &str) -> Result<Destination, &'static str> {
    match text {
        "start" | "earliest" => Ok(Destination::Start),
        "end" | "latest" => Ok(Destination::End),
        _ => text
            .parse()
            .map(Destination::Offset)
            .or(Err("expected start, end or an offset; for a time, use --to-time")),
    }
}
