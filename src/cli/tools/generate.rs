//! `loggos generate`: shell completions and man pages, generated from the flag definitions.

use clap::CommandFactory;

use crate::cli::args::{Cli, Generated};
use crate::cli::error::CliError;
use crate::cli::output::Output;

pub(crate) fn run(what: &Generated) -> Result<(), CliError> {
    match what {
        Generated::Completions { shell } => {
            let (mut script, mut output) = (Vec::new(), Output::stdout());
            clap_complete::generate(*shell, &mut Cli::command(), "loggos", &mut script);
            output.write(&script)?;
            output.flush()
        }
        Generated::Man { folder } => std::fs::create_dir_all(folder)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), folder))
            .map_err(|error| CliError::usage(format!("{}: {error}", folder.display()))),
    }
}
