//! The flags for the Kafka port of `serve`, `gateway` and `dev`.

use clap::{Args, value_parser};

use crate::cli::addresses::listener;
use crate::cli::admin::members::HostPort;
use crate::cli::error::CliError;

/// Where and how Kafka's clients are served.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct KafkaPortArgs {
    /// Serve Kafka's protocol on these addresses, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = listener)]
    pub kafka: Vec<HostPort>,
    /// The address that Kafka's clients are told to connect to, for each of --kafka [default: that
    /// of --kafka, with the member's host or the machine's name in place of 0.0.0.0]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', requires = "kafka",
          value_parser = reachable)]
    pub kafka_advertise: Vec<HostPort>,
    /// The number of partitions of a new topic, unless the client chooses one [default: 1]
    #[arg(long, value_name = "N", requires = "kafka",
          value_parser = value_parser!(u32).range(1..=10_000))]
    pub kafka_partitions: Option<u32>,
    /// Do not create a topic when a client first uses it
    #[arg(long, requires = "kafka")]
    pub kafka_no_auto_create: bool,
}

fn reachable(text: &str) -> Result<HostPort, String> {
    let address = text.parse::<HostPort>().map_err(|error| error.to_string())?;
    if address.is_unspecified() || address.port() == 0 {
        return Err("clients cannot connect to this address".to_owned());
    }
    Ok(address)
}

impl KafkaPortArgs {
    /// Fails unless all listeners have an advertised address, or none has.
    pub(crate) fn check(&self) -> Result<(), CliError> {
        let (listeners, advertised) = (self.kafka.len(), self.kafka_advertise.len());
        if advertised == 0 || advertised == listeners {
            return Ok(());
        }
        Err(CliError::usage(format!(
            "--kafka-advertise needs one address for each of --kafka, in the same order: it has \
             {advertised} instead of {listeners}"
        )))
    }

    /// Returns the same flags with all ports raised by `step`, or `None` if a port overflows.
    pub(crate) fn shifted(&self, step: u16) -> Option<KafkaPortArgs> {
        let mut shifted = self.clone();
        for address in shifted.kafka.iter_mut().chain(&mut shifted.kafka_advertise) {
            *address = address.with_port(address.port().checked_add(step)?);
        }
        Some(shifted)
    }

    /// Returns the flags as arguments for `serve`.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = String> {
        let listeners = self.kafka.iter().map(|at| format!("--kafka={at}"));
        let advertised = self.kafka_advertise.iter().map(|at| format!("--kafka-advertise={at}"));
        let flags = [
            self.kafka_partitions.map(|count| format!("--kafka-partitions={count}")),
            self.kafka_no_auto_create.then(|| "--kafka-no-auto-create".to_owned()),
        ];
        listeners.chain(advertised).chain(flags.into_iter().flatten())
    }
}
