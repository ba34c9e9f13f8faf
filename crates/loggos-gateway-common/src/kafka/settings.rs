//! The configuration of a topic or a broker. Stored values are valid and in canonical form.

#[allow(missing_docs, reason = "Kafka documents its settings")]
mod known;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::known::*;

/// The values that a setting accepts.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// `true` or `false`, in upper or lower case.
    Boolean,
    /// A boolean that accepts only `false`, for a feature that Loggos does not support.
    False,
    /// A 32-bit integer with this minimum.
    Int(i32),
    /// A 64-bit integer with this minimum.
    Long(i64),
    /// A number from 0 to 1.
    Ratio,
    /// Any string, up to the size limit for setting values.
    Text,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// Any words, separated by commas.
    List,
    /// Some of these words, separated by commas.
    Choices(&'static [&'static str]),
}

/// The definition of a setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Kafka's name for the setting.
    pub name: &'static str,
    /// The values that the setting accepts.
    pub kind: Kind,
    /// The value that applies if none is set explicitly.
    pub default: &'static str,
}

/// The explicitly set values of a topic or broker, keyed by setting name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings(pub BTreeMap<String, String>);

impl Settings {
    /// Whether the setting has an explicit value.
    pub fn is_set(&self, setting: &Setting) -> bool {
        self.0.contains_key(setting.name)
    }

    /// The explicit value, or else the default.
    pub fn get(&self, setting: &Setting) -> &str {
        self.0.get(setting.name).map_or(setting.default, String::as_str)
    }

    /// Whether no setting has an explicit value.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Converts cluster-wide broker settings into the topic settings that inherit from them: for
    /// example, `log.retention.ms` becomes `retention.ms`. Other settings are left out.
    pub fn for_topics(&self) -> Settings {
        let inherited = |setting: &Setting| {
            Some((setting.name.to_owned(), self.0.get(default_of(setting)?)?.clone()))
        };
        Settings(OF_TOPICS.iter().filter_map(inherited).collect())
    }
}
