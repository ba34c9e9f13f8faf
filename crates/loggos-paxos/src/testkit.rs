//! The value type of the core's tests.

use std::fmt;

use loggos_base::Checksum;

use crate::Value;

/// A test value: a short text, with a size that tests can set independently.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Text {
    pub(crate) text: String,
    pub(crate) size: usize,
}

impl Text {
    /// Creates a value whose size is the length of its text.
    pub(crate) fn new(text: &str) -> Text {
        Text { text: text.to_owned(), size: text.len() }
    }
}

impl Value for Text {
    fn noop() -> Text {
        Text::new("")
    }

    fn size(&self) -> usize {
        self.size
    }

    fn checksum(&self) -> Checksum {
        Checksum::of(self.text.as_bytes())
    }

    /// The text `epoch-N` stands for a change to epoch N, with the members 1, 2 and 3.
    fn membership(&self) -> Option<crate::Membership> {
        let epoch = loggos_base::Epoch(self.text.strip_prefix("epoch-")?.parse().ok()?);
        let members = [1, 2, 3].map(loggos_base::NodeId).to_vec();
        Some(crate::Membership { epoch, ..crate::Membership::of_founders(members) })
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Text::noop() { write!(f, "no-op") } else { write!(f, "{:?}", self.text) }
    }
}
