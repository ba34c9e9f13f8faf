//! The encodings of etcd's messages: `prost` encodes them for gRPC, and [`Json`] as etcd's JSON
//! gateway does.
//!
//! That is the JSON mapping of proto3: bytes in base64, 64-bit numbers as text, enums by name, and
//! default values omitted. A request may spell a name in camel case, and give any number as a JSON
//! number or a string. Unlike the API of `docs/http.md`, this one ignores unknown fields.
//!
//! `pbjson` would accept less. It matches only the two exact spellings of a name, whereas
//! [`is_named`] ignores case and underscores. A lease grant of `{"ttl": 5}` would lose its time,
//! because etcd spells that field `TTL`.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use futures_util::stream::BoxStream;
use serde_json::Value;

use super::error::EtcdError;

/// A stream of incoming or outgoing messages.
pub(super) type Messages<M> = BoxStream<'static, Result<M, EtcdError>>;

/// The names of an enum's values, by number; none for a field of another type.
type Names = &'static [&'static str];

/// A message, or a field of one, as JSON.
pub(super) trait Json: Sized {
    /// Returns `None` for a default value, which is omitted from the JSON.
    fn to_json(&self, names: Names) -> Option<Value>;

    /// Returns `None` if the JSON value has the wrong type.
    fn from_json(value: &Value, names: Names) -> Option<Self>;
}

/// A request or a response of any method.
pub(super) trait Message: prost::Message + Json + Default + Send + 'static {}

/// Whether a key of JSON is this field's name, in snake case or camel case.
pub(super) fn is_named(key: &str, name: &str) -> bool {
    let letters =
        |text| str::bytes(text).filter(|byte| *byte != b'_').map(|of| of.to_ascii_lowercase());
    letters(key).eq(letters(name))
}

fn number<T: std::str::FromStr>(value: &Value) -> Option<T> {
    match value {
        Value::String(text) => text.parse().ok(),
        Value::Number(number) => number.to_string().parse().ok(),
        _ => None,
    }
}

macro_rules! scalars {
    ($($type:ty: |$own:ident| $to:expr, |$value:ident| $from:expr;)*) => {$(
        impl Json for $type {
            fn to_json(&self, _: Names) -> Option<Value> {
                let $own = self;
                (*self != <$type>::default()).then(|| $to.into())
            }

            fn from_json($value: &Value, _: Names) -> Option<$type> {
                $from
            }
        }
    )*};
}

scalars! {
    bool: |own| *own, |value| value.as_bool();
    u32: |own| *own, |value| number(value);
    i64: |own| own.to_string(), |value| number(value);
    u64: |own| own.to_string(), |value| number(value);
    String: |own| own.as_str(), |value| value.as_str().map(str::to_owned);
    Vec<u8>: |own| STANDARD.encode(own), |value| {
        let digits = value.as_str()?;
        STANDARD.decode(digits).or_else(|_| URL_SAFE.decode(digits)).ok()
    };
}

/// Protobuf enums are represented as `i32`.
impl Json for i32 {
    fn to_json(&self, names: Names) -> Option<Value> {
        (*self != 0)
            .then(|| names.get(*self as usize).map_or((*self).into(), |name| (*name).into()))
    }

    fn from_json(value: &Value, names: Names) -> Option<i32> {
        let named = names.iter().position(|name| value.as_str() == Some(name));
        named.map(|at| at as i32).or_else(|| number(value))
    }
}

impl<T: Json> Json for Option<T> {
    fn to_json(&self, names: Names) -> Option<Value> {
        self.as_ref()?.to_json(names)
    }

    fn from_json(value: &Value, names: Names) -> Option<Option<T>> {
        T::from_json(value, names).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn to_json(&self, names: Names) -> Option<Value> {
        (!self.is_empty()).then(|| self.iter().filter_map(|item| item.to_json(names)).collect())
    }

    fn from_json(value: &Value, names: Names) -> Option<Vec<T>> {
        value.as_array()?.iter().map(|item| T::from_json(item, names)).collect()
    }
}

/// Implements [`Json`] and [`Message`] for the generated structs. Each field is listed as
/// `field: "its name in JSON"`, followed by the names of its values if it is an enum.
macro_rules! json_mapping {
    ($($name:ident { $($field:ident: $json:literal $([$($value:literal),*])?,)* })*) => {
        use serde_json::{Map, Value};

        use super::message::{Json, Message, is_named};

        $(
            impl Message for $name {}

            #[allow(unused_mut, unused_variables, reason = "some messages have no field")]
            impl Json for $name {
                fn to_json(&self, _: &[&str]) -> Option<Value> {
                    let mut fields = Map::new();
                    $(if let Some(value) = self.$field.to_json(&[$($($value),*)?]) {
                        fields.insert($json.to_owned(), value);
                    })*
                    Some(fields.into())
                }

                fn from_json(value: &Value, _: &[&str]) -> Option<$name> {
                    let mut message = $name::default();
                    for (key, value) in value.as_object()?.iter().filter(|(_, of)| !of.is_null()) {
                        $(if is_named(key, $json) {
                            message.$field = Json::from_json(value, &[$($($value),*)?])?;
                        })*
                    }
                    Some(message)
                }
            }
        )*
    };
}

pub(super) use json_mapping;

#[cfg(test)]
mod tests;
