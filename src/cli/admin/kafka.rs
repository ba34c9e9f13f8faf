//! `loggos kafka`: the topics and consumer groups of Kafka's clients.

mod cells;
mod groups;
mod operator;
mod topics;

use crate::cli::args::KafkaCommand;
use crate::cli::error::CliError;

pub(crate) fn run(command: &KafkaCommand) -> Result<(), CliError> {
    match command {
        KafkaCommand::Groups(args) => groups::show(args),
        KafkaCommand::Seek(args) => groups::seek(args),
        KafkaCommand::Topics(command) => topics::run(command),
    }
}
