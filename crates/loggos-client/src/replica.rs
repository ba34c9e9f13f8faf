//! User-defined state machines: any number of processes derive the same state from one log.
//!
//! Snapshots are stored as records in that log, which is then trimmed up to the position they
//! cover, so a replica needs no disk. Effects go to a second log: the n-th effect is appended only
//! if that log's tail is n. Source: Schneider, *Implementing fault-tolerant services using the
//! state machine approach*; Balakrishnan et al., *Tango*, section 3.

use bytes::Bytes;
use loggos_protocol::internal_logs::SNAPSHOT_HEADER;

use crate::{
    AppendError, AppendOptions, Client, ClientError, NewRecord, Position, ReadLevel, ReadOptions,
    Record, snapshot,
};

/// A deterministic state machine, whose behaviour depends only on its commands. It must not read
/// clocks, use random numbers or perform I/O.
pub trait StateMachine: Default {
    /// What a command returns to the replica that has submitted it.
    type Output;

    /// Applies the next command, and pushes any externally visible effects onto `effects`.
    fn apply(&mut self, command: &Record, effects: &mut Vec<Bytes>) -> Self::Output;

    /// Serialises the whole state, for [`StateMachine::restore`].
    fn snapshot(&self) -> Vec<u8>;

    /// Restores the state from a snapshot. Returns `None` if the snapshot cannot be decoded.
    fn restore(snapshot: &[u8]) -> Option<Self>;
}

/// Why a replica cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaError {
    /// A read or a trim has failed, or the next command is lost. The call may be repeated.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Appending a command, an effect or a snapshot failed. For an effect or a snapshot, the call
    /// may be retried.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The log was trimmed by somebody else, or its snapshot cannot be restored.
    #[error("the log begins at {0}, and has no usable snapshot of the earlier records")]
    NoSnapshot(Position),
    /// The effects log is not the log that earlier effects were written to.
    #[error("the effects log ends at {0} and lacks effects that were already written")]
    EffectsLost(Position),
    /// The command is in the log and must not be resubmitted, but its output is unknown. Either a
    /// snapshot covered it before this replica saw it, or the replica failed before applying it.
    #[error("the command is at {0}, and its output is not known: {1}")]
    OutputLost(Position, String),
    /// A replica that drops effects cannot compact, because the effects might not have been written
    /// by another replica yet.
    #[error("only a replica that writes the effects may compact")]
    EffectsDropped,
}

/// A [`StateMachine`] that follows a log.
///
/// Guarantee: all replicas go through the same states, and each effect appears in the effects log
/// exactly once and in order, no matter how many replicas run or when they crash. No other program
/// may trim the command log or append to the effects log.
#[derive(Debug)]
pub struct Replica<M> {
    commands: Client,
    effects: Option<Client>,
    machine: M,
    /// The position of the next record to apply.
    next: Position,
    /// The number of effects known to be in the effects log. `unwritten` holds the later ones.
    written: u64,
    unwritten: Vec<Bytes>,
}

impl<M: StateMachine> Replica<M> {
    /// Creates a replica of the `commands` log in its initial state. If `effects` is `None`,
    /// effects are dropped.
    pub fn new(commands: Client, effects: Option<Client>) -> Replica<M> {
        let (machine, next) = (M::default(), Position(0));
        Replica { commands, effects, machine, next, written: 0, unwritten: Vec::new() }
    }

    /// The state after the commands applied so far.
    pub fn state(&self) -> &M {
        &self.machine
    }

    /// Applies every command appended before this call, which makes it a linearizable read.
    pub async fn sync(&mut self) -> Result<&M, ReplicaError> {
        let tail = self.commands.tail(ReadLevel::ReadIndex).await?;
        self.apply_until(tail).await?;
        Ok(&self.machine)
    }

    /// Appends a command, applies everything up to it, and returns its output.
    pub async fn submit(&mut self, command: impl Into<Bytes>) -> Result<M::Output, ReplicaError> {
        let position = self.commands.append(&[NewRecord::new(command)]).await?.first;
        let output = self.apply_until(position.plus(1)).await.map_err(|error| error.to_string());
        let output = output.and_then(|of| of.ok_or_else(|| "a snapshot covers it".to_owned()));
        output.map_err(|why| ReplicaError::OutputLost(position, why))
    }

    /// Appends a snapshot of the current state, and trims the records that it covers. Any replica
    /// that does not drop effects may do this at any time.
    ///
    /// A program that copies the log up to a previously read tail must reread the tail if it runs
    /// into this trim, because the snapshot may lie beyond the old tail. `loggos backup` does this.
    pub async fn compact(&mut self) -> Result<(), ReplicaError> {
        // Write pending effects first: they cannot be regenerated once their commands are trimmed.
        self.write_effects().await?;
        if self.effects.is_none() && self.written > 0 {
            return Err(ReplicaError::EffectsDropped);
        }
        snapshot::write(&self.commands, self.next, self.written, self.machine.snapshot()).await?;
        self.commands.trim_unchecked(self.next, None).await?;
        Ok(())
    }

    /// Applies all records below `end`. Returns the output of the last one, if it is a command and
    /// this call applied it.
    async fn apply_until(&mut self, end: Position) -> Result<Option<M::Output>, ReplicaError> {
        let mut output = None;
        while self.next < end {
            match self.commands.read(self.next, ReadOptions::default()).await {
                Ok(batch) => {
                    for record in batch.iter().take_while(|record| record.position < end) {
                        let is_command = record.headers.get(SNAPSHOT_HEADER).is_none();
                        output =
                            is_command.then(|| self.machine.apply(&record, &mut self.unwritten));
                        self.next = record.position.plus(1);
                    }
                    self.write_effects().await?;
                }
                Err(ClientError::Trimmed { first }) => {
                    output = None;
                    self.restore(first).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.write_effects().await?;
        Ok(output)
    }

    async fn write_effects(&mut self) -> Result<(), ReplicaError> {
        while let Some(effect) = self.unwritten.first() {
            let options = AppendOptions { if_tail: Some(Position(self.written)), fence: None };
            let appended = match &self.effects {
                Some(log) => {
                    log.append_if(options, &[NewRecord::new(effect.clone())]).await.map(|_| 1)
                }
                None => Ok(self.unwritten.len() as u64),
            };
            let done = match appended {
                // Another replica has already written this effect.
                Err(AppendError::TailMoved { tail }) => {
                    tail.0.checked_sub(self.written).ok_or(ReplicaError::EffectsLost(tail))?
                }
                appended => appended?,
            };
            self.written +=
                self.unwritten.drain(..self.unwritten.len().min(done as usize)).len() as u64;
        }
        Ok(())
    }

    /// Restores the state from the first complete snapshot that covers all records below `first`.
    async fn restore(&mut self, mut first: Position) -> Result<(), ReplicaError> {
        // The snapshot may cover records that were lost.
        let found = snapshot::find(&self.commands.clone().with_lost_records(), &mut first)
            .await?
            .ok_or(ReplicaError::NoSnapshot(first))?;
        self.machine = M::restore(&found.bytes).ok_or(ReplicaError::NoSnapshot(first))?;
        (self.next, self.written) = (found.covered, found.effects);
        self.unwritten.clear();
        Ok(())
    }
}
