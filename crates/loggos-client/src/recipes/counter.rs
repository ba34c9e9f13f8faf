//! A counter that many processes add to.

use bytes::Bytes;

use crate::kv::{
    Compare, Field, KeyRange, KeySpace, KeyValue, KvError, Put, Range, Rejection, Txn,
};

/// A counter stored as a decimal number under one key. A missing key counts as 0.
///
/// Guarantee: each successful addition is counted exactly once, so positive additions never return
/// the same value. When additions race, one wins each round and the others retry.
#[derive(Clone, Debug)]
pub struct Counter {
    space: KeySpace,
    key: Bytes,
}

fn number_of(kv: Option<&KeyValue>) -> Result<i64, Rejection> {
    let Some(kv) = kv else { return Ok(0) };
    str::from_utf8(&kv.value).ok().and_then(|text| text.parse().ok()).ok_or(Rejection::Malformed)
}

impl Counter {
    /// Returns a handle to the counter stored under `key`.
    pub fn new(space: &KeySpace, key: impl Into<Bytes>) -> Counter {
        Counter { space: space.clone(), key: key.into() }
    }

    /// Returns the counter's current value.
    ///
    /// # Errors
    /// [`Rejection::Malformed`] if the key does not hold a number.
    pub async fn get(&self) -> Result<i64, KvError> {
        Ok(number_of(self.space.get(self.key.clone()).await?.as_ref())?)
    }

    /// Adds `amount`, and returns the sum.
    ///
    /// # Errors
    /// [`Rejection::Malformed`] when the key holds no number, or the sum would overflow.
    pub async fn add(&self, amount: i64) -> Result<i64, KvError> {
        let key = || self.key.clone();
        let mut known = self.space.get(key()).await?;
        loop {
            let sum = number_of(known.as_ref())?.checked_add(amount).ok_or(Rejection::Malformed)?;
            let revision = known.map(|kv| kv.mod_revision).unwrap_or_default();
            let is_unchanged = Compare::equal(key(), Field::ModRevision(revision));
            let swap = Txn::when(is_unchanged, Put::new(key(), sum.to_string()));
            let done = self.space.txn(swap.or_else(Range::new(KeyRange::key(key())))).await?.value;
            if done.succeeded {
                return Ok(sum);
            }
            known = done.first_key().cloned();
        }
    }
}
