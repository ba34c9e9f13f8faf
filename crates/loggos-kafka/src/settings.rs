//! Validates and applies changes to the settings of a topic or a broker.

use std::collections::BTreeSet;

pub(crate) use loggos_gateway_common::kafka::settings::*;

use crate::error::{Code, Failure};

const VALUE_BYTES_MAX: usize = 1024;

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Validates a value and returns its canonical form. The error describes the valid values.
fn parse(kind: Kind, text: &str) -> Result<String, String> {
    let integer = |min: i64, max: i64| match text.parse::<i64>() {
        Ok(number) if (min..=max).contains(&number) => Ok(number.to_string()),
        _ => Err(format!("an integer from {min} to {max}")),
    };
    match kind {
        _ if text.len() > VALUE_BYTES_MAX => Err(format!("at most {VALUE_BYTES_MAX} bytes")),
        Kind::Boolean => parse(Kind::Choice(&["true", "false"]), &text.to_ascii_lowercase()),
        Kind::False => parse(Kind::Choice(&["false"]), &text.to_ascii_lowercase()),
        Kind::Int(min) => integer(min.into(), i32::MAX.into()),
        Kind::Long(min) => integer(min, i64::MAX),
        Kind::Ratio if !text.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)) => {
            Err("a number from 0 to 1".to_owned())
        }
        Kind::Choice(all) if !all.contains(&text) => Err(format!("one of: {}", all.join(", "))),
        Kind::Choices(all) if !items(text).all(|item| all.contains(&item)) => {
            Err(format!("a list of: {}", all.join(", ")))
        }
        Kind::Ratio | Kind::Text | Kind::Choice(_) => Ok(text.to_owned()),
        Kind::List | Kind::Choices(_) => {
            let mut seen = BTreeSet::new();
            Ok(Vec::from_iter(items(text).filter(|item| seen.insert(*item))).join(","))
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Set,
    Delete,
    Append,
    Subtract,
}

/// A change of one setting.
#[derive(Clone, Debug)]
pub(crate) struct Edit {
    pub name: String,
    pub operation: Operation,
    pub value: Option<String>,
}

/// Returns `settings` with `edits` applied. Fails if a setting is not in `known`, is edited twice,
/// or gets an invalid value. Edits are idempotent, so callers may retry.
pub(crate) fn edited(
    mut settings: Settings,
    known: &[Setting],
    edits: &[Edit],
) -> Result<Settings, Failure> {
    let mut seen = BTreeSet::new();
    for edit @ Edit { name, .. } in edits {
        if !seen.insert(name) {
            return Err(Code::InvalidRequest.because(format!("{name} is given twice")));
        }
        let setting = known.iter().find(|setting| setting.name == name);
        let setting = setting.ok_or_else(|| match name.rsplit_once('.') {
            Some((stem, "hours" | "minutes")) => format!("cannot be changed: use {stem}.ms"),
            _ => "is not a setting that can be changed".to_owned(),
        });
        match setting.and_then(|setting| value_after(&settings, setting, edit)) {
            Ok(Some(value)) => settings.0.insert(name.clone(), value),
            Ok(None) => settings.0.remove(name),
            Err(why) => return Err(Code::InvalidConfig.because(format!("{name} {why}"))),
        };
    }
    Ok(settings)
}

fn value_after(
    settings: &Settings,
    setting: &Setting,
    edit: &Edit,
) -> Result<Option<String>, String> {
    let old = settings.get(setting);
    let new = match (edit.operation, edit.value.as_deref()) {
        (Operation::Delete, _) => return Ok(None),
        (_, None) => return Err("needs a value".to_owned()),
        (Operation::Set, Some(value)) => value.trim().to_owned(),
        _ if !matches!(setting.kind, Kind::List | Kind::Choices(_)) => {
            return Err("is not a list".to_owned());
        }
        (Operation::Append, Some(value)) => format!("{old},{value}"),
        (Operation::Subtract, Some(value)) => {
            let removed = BTreeSet::from_iter(items(value));
            Vec::from_iter(items(old).filter(|item| !removed.contains(item))).join(",")
        }
    };
    parse(setting.kind, &new).map(Some).map_err(|valid| format!("must be {valid}"))
}
