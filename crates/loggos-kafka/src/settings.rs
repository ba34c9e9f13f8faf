//! The configuration of a topic or a broker. Stored values are valid and in canonical form.

mod known;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(crate) use self::known::*;
use crate::error::{Code, Failure};

const VALUE_BYTES_MAX: usize = 1024;

/// The values that a setting accepts. Integers have a minimum.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Boolean,
    /// A boolean for a feature that cannot be turned on.
    False,
    Int(i32),
    Long(i64),
    Ratio,
    Text,
    Choice(&'static [&'static str]),
    List,
    Choices(&'static [&'static str]),
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

impl Kind {
    /// Returns the canonical form of a value, or else describes the valid ones.
    fn parse(self, text: &str) -> Result<String, String> {
        let integer = |min: i64, max: i64| match text.parse::<i64>() {
            Ok(number) if (min..=max).contains(&number) => Ok(number.to_string()),
            _ => Err(format!("an integer from {min} to {max}")),
        };
        match self {
            _ if text.len() > VALUE_BYTES_MAX => Err(format!("at most {VALUE_BYTES_MAX} bytes")),
            Kind::Boolean => Kind::Choice(&["true", "false"]).parse(&text.to_ascii_lowercase()),
            Kind::False => Kind::Choice(&["false"]).parse(&text.to_ascii_lowercase()),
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
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    pub name: &'static str,
    pub kind: Kind,
    pub default: &'static str,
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

/// The values that were set explicitly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings(BTreeMap<String, String>);

impl Settings {
    pub(crate) fn is_set(&self, setting: &Setting) -> bool {
        self.0.contains_key(setting.name)
    }

    pub(crate) fn get(&self, setting: &Setting) -> &str {
        self.0.get(setting.name).map_or(setting.default, String::as_str)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The values among these settings of all brokers that topics inherit, under the topics' names.
    pub(crate) fn for_topics(&self) -> Settings {
        let inherited = |setting: &Setting| {
            Some((setting.name.to_owned(), self.0.get(default_of(setting)?)?.clone()))
        };
        Settings(OF_TOPICS.iter().filter_map(inherited).collect())
    }

    /// Applies edits of the `known` settings. Applying them twice gives the same result.
    pub(crate) fn edited(mut self, known: &[Setting], edits: &[Edit]) -> Result<Self, Failure> {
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
            match setting.and_then(|setting| self.value_after(setting, edit)) {
                Ok(Some(value)) => self.0.insert(name.clone(), value),
                Ok(None) => self.0.remove(name),
                Err(why) => return Err(Code::InvalidConfig.because(format!("{name} {why}"))),
            };
        }
        Ok(self)
    }

    fn value_after(&self, setting: &Setting, edit: &Edit) -> Result<Option<String>, String> {
        let old = self.get(setting);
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
        setting.kind.parse(&new).map(Some).map_err(|valid| format!("must be {valid}"))
    }
}
