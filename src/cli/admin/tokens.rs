//! `loggos token` and `loggos audit`: manages access tokens and prints the audit log.

use std::collections::VecDeque;

use loggos_base::{Action, LogId, Position, Token};
use loggos_client::blocking::Client;
use loggos_client::{ClientError, LogStatus, ReadLevel, ReadOptions};
use loggos_security::random_secret;
use serde_json::{Value, json};

use crate::cli::args::{AuditArgs, CreateTokenArgs, EditTokenArgs, TokenCommand, now_ms};
use crate::cli::client::logs::utc;
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::{Output, write_rows};

/// Creates, lists, changes or revokes tokens.
pub(crate) fn run(command: &TokenCommand) -> Result<(), CliError> {
    let mut output = Output::stdout();
    match command {
        TokenCommand::Generate => {
            output.line(random_secret().map_err(CliError::failed)?.expose())?
        }
        TokenCommand::Create(args) => create(&mut output, args)?,
        TokenCommand::List { certificate_subject, target, json } => {
            let tokens = connect(target)?.block_on(async |client| match certificate_subject {
                Some(subject) => client.certificate_token(subject).await.map(Vec::from_iter),
                None => client.list_tokens().await,
            });
            let tokens = tokens.map_err(CliError::failed)?;
            if *json {
                tokens.iter().try_for_each(|token| output.json(token))?;
            } else {
                output.write(table(&tokens).as_bytes())?;
            }
        }
        TokenCommand::Grant(args) => {
            let granted = connect(&args.target)?.grant(&args.name, &args.entries);
            granted.map_err(edit_error)?;
        }
        TokenCommand::Withdraw(args) => withdraw(args)?,
        TokenCommand::Revoke { name, target } => {
            let revoked = connect(target)?.revoke_token(name);
            if !revoked.map_err(|error| CliError::operation(&error))? {
                return Err(CliError::failed(format!("there is no token {name:?}")));
            }
        }
    }
    output.flush()
}

fn edit_error(error: ClientError) -> CliError {
    match error {
        ClientError::Options(why) => CliError::usage(why),
        error => CliError::operation(&error),
    }
}

/// A misspelt entry is reported, because its owner would believe that a permission is gone. It is
/// withdrawn all the same: after an interrupted attempt, only some groups may still have it.
fn withdraw(args: &EditTokenArgs) -> Result<(), CliError> {
    let client = connect(&args.target)?;
    let found = client.block_on(async |client| client.token_record(&args.name).await);
    let before = found.map_err(CliError::failed)?.map(|record| record.stored.token.logs);
    client.withdraw(&args.name, &args.entries).map_err(edit_error)?;
    let before = before.unwrap_or_default();
    match args.entries.iter().find(|entry| !before.contains(entry)) {
        Some(entry) => Err(CliError::failed(format!(
            "the token {:?} did not have {entry:?}: see `loggos token list`",
            args.name
        ))),
        None => Ok(()),
    }
}

fn create(output: &mut Output, args: &CreateTokenArgs) -> Result<(), CliError> {
    let token = Token {
        name: args.name.clone(),
        actions: Action::ALL.into_iter().filter(|action| args.allow.contains(action)).collect(),
        logs: [&args.logs[..], &args.rules].concat(),
        basins: args.basins.clone(),
        expires_ms: args.expires_in.map(|s| now_ms().saturating_add(s.saturating_mul(1000))),
        quota: args.quota.quota(),
        s2_scope: None,
    };
    token.validate().map_err(CliError::usage)?;
    match (token.has(Action::Admin), args.logs.is_empty() && args.basins.is_empty()) {
        (true, true) if !args.rules.is_empty() => {
            return Err(CliError::usage("`admin` applies everywhere: omit --rule"));
        }
        (true, false) => {
            return Err(CliError::usage("`admin` applies everywhere: omit --log and --basin"));
        }
        (false, true) if !token.actions.is_empty() => {
            return Err(CliError::usage("set a scope with --log or --basin; '*' matches all"));
        }
        _ => {}
    }
    let client = connect(&args.target)?;
    let created = match &args.certificate_subject {
        Some(subject) => client.create_certificate_token(&token, subject).map(|()| None),
        None => client.create_token(&token).map(Some),
    };
    let secret = created.map_err(|error| CliError::operation(&error))?;
    let loss = if secret.is_some() { ", but its secret is lost: revoke it" } else { "" };
    output.set_effect(format!("the token {:?} was created{loss}", token.name));
    if let Some(name) = args.certificate_subject.as_ref().and_then(|of| of.strip_prefix("client "))
    {
        note!("loggos: the subject of a certificate from `loggos cert client` is just {name:?}");
    }
    if client.status().is_ok_and(|status| !status.security.requires_token) {
        note!("loggos: this cluster also serves clients without a token; see docs/security.md");
    }
    if args.json {
        let mut object = json!(token);
        match &secret {
            Some(secret) => object["secret"] = secret.expose().into(),
            None => object["certificate_subject"] = json!(args.certificate_subject),
        }
        return output.json(&object);
    }
    secret.map_or(Ok(()), |secret| output.line(secret.expose()))
}

fn table(tokens: &[Token]) -> String {
    let list = |items: &[String]| if items.is_empty() { "-".to_owned() } else { items.join(",") };
    let row = |token: &Token| {
        let actions = token.actions.iter().map(|action| action.name());
        let actions = actions.chain(token.s2_scope.as_ref().map(|_| "s2-scope")).map(str::to_owned);
        let quota = json!(token.quota);
        let limits = quota.as_object().into_iter().flatten().filter(|(_, limit)| !limit.is_null());
        [
            token.name.clone(),
            list(&Vec::from_iter(actions)),
            list(&token.logs),
            list(&token.basins),
            token.expires_ms.map_or("never".to_owned(), utc),
            list(&Vec::from_iter(limits.map(|(name, limit)| format!("{name}={limit}")))),
        ]
    };
    let head = ["name", "allow", "logs", "basins", "expires", "limits"].map(str::to_owned);
    let mut text = String::new();
    write_rows(&Vec::from_iter([head].into_iter().chain(tokens.iter().map(row))), &mut text);
    text
}

/// A cursor over the audit log of one group.
struct AuditReader {
    client: Client,
    next: Position,
    tail: Position,
    /// The buffered entries, each with its timestamp.
    entries: VecDeque<(u64, Value)>,
}

impl AuditReader {
    fn open(client: &Client, log: &LogStatus, since_ms: u64) -> Result<AuditReader, ClientError> {
        let client = client.of_log(LogId(log.log));
        let next = client.find_time(since_ms, ReadLevel::ReadIndex)?;
        Ok(AuditReader { client, next, tail: Position(log.tail), entries: VecDeque::new() })
    }

    /// Reads the next batch if the buffer is empty and records remain.
    fn fill(&mut self) -> Result<(), ClientError> {
        while self.entries.is_empty() && self.next < self.tail {
            let batch = match self.client.read(self.next, ReadOptions::default()) {
                Err(ClientError::Trimmed { first }) if first > self.next => {
                    self.next = first;
                    continue;
                }
                result => result?,
            };
            self.next = if batch.is_empty() { self.tail } else { batch.next() };
            self.entries.extend(batch.iter().map(|record| {
                let entry = serde_json::from_slice(&record.bytes).ok().filter(Value::is_object);
                (record.timestamp_ms, entry.unwrap_or_else(|| json!({"action": "unreadable"})))
            }));
        }
        Ok(())
    }
}

/// Prints the audit logs of all groups, by time.
pub(crate) fn audit(args: &AuditArgs) -> Result<(), CliError> {
    let (client, mut output) = (connect(&args.target)?, Output::stdout());
    let since_ms = args.since.map_or(0, |time| time.to_ms(now_ms()));
    let logs = client.block_on(async |of| of.audit_logs().await).map_err(CliError::failed)?;
    let readers = logs.iter().map(|log| AuditReader::open(&client, log, since_ms));
    let mut readers: Vec<AuditReader> =
        readers.collect::<Result<_, _>>().map_err(CliError::failed)?;
    loop {
        readers.iter_mut().try_for_each(AuditReader::fill).map_err(CliError::failed)?;
        readers.retain(|reader| !reader.entries.is_empty());
        let oldest = readers.iter_mut().min_by_key(|reader| reader.entries[0].0);
        let Some((time_ms, mut entry)) = oldest.and_then(|reader| reader.entries.pop_front())
        else {
            return output.flush();
        };
        if args.json {
            entry["timestamp_ms"] = time_ms.into();
            output.json(&entry)?;
        } else {
            output.line(&describe(time_ms, &entry))?;
        }
    }
}

/// Formats an entry as one line, escaping any control characters in client-supplied names.
fn describe(time_ms: u64, entry: &Value) -> String {
    let [by, from, action, subject] = ["by", "from", "action", "subject"]
        .map(|field| entry[field].as_str().unwrap_or("-").escape_debug());
    let detail = Some(&entry["detail"]).filter(|detail| !detail.is_null());
    let detail = detail.map_or(String::new(), |detail| format!("  {detail}"));
    format!("{}  {by}  {from}  {action}  {subject}{detail}", utc(time_ms))
}
