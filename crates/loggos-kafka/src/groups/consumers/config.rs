//! The settings of a member that uses the consumer protocol, and their stored form.
//!
//! They are stored as a classic subscription, with the additional fields in its user data. Reports
//! and earlier releases can therefore read the member's topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::groups::consumer_messages::{
    Assignor, Changes, SubscribedTopic, Subscription, Timeouts,
};
use crate::groups::messages::Profile;
use crate::wire::{Decoded, Reader, Writer};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Config {
    pub subscription: Subscription,
    /// The topics that matched the subscription when it was last resolved, sorted by id.
    pub topics: Arc<[SubscribedTopic]>,
    pub assignor: Option<Assignor>,
    pub rack: Option<String>,
    pub timeouts: Timeouts,
}

impl Config {
    /// Applies the changes, but leaves it to the caller to resolve the subscription.
    pub(super) fn with(self, changes: &Changes) -> Config {
        let Changes { timeouts, names, pattern, assignor, rack } = changes.clone();
        Config {
            subscription: Subscription {
                names: names.unwrap_or(self.subscription.names),
                pattern: pattern.unwrap_or(self.subscription.pattern),
            },
            topics: self.topics,
            assignor: assignor.or(self.assignor),
            rack: rack.or(self.rack),
            timeouts: timeouts.unwrap_or(self.timeouts),
        }
    }

    /// The member's stored profile with this configuration.
    pub(super) fn profile(&self, member: Profile) -> Profile {
        let assignor = self.assignor.unwrap_or_default().name().to_owned();
        Profile {
            session_timeout: self.timeouts.session,
            rebalance_timeout: self.timeouts.rebalance,
            protocols: vec![(assignor, self.encode())],
            ..member
        }
    }

    fn encode(&self) -> Bytes {
        let Subscription { names, pattern } = &self.subscription;
        let mut topics = BTreeMap::from_iter(names.iter().map(|name| (&**name, None)));
        topics.extend(self.topics.iter().map(|topic| (&*topic.name, Some(topic))));
        let mut own = Writer::new(0, true);
        own.string(pattern);
        own.nullable_string(self.assignor.map(Assignor::name));
        own.nullable_string(self.rack.as_deref());
        own.i64(self.timeouts.heartbeat.as_millis() as i64);
        for (name, matched) in &topics {
            own.bool(names.contains(*name));
            own.uuid(matched.map_or(0, |topic| topic.id));
            own.i32(matched.map_or(-1, |topic| topic.partitions));
        }

        let mut out = Writer::new(0, false);
        out.i16(0i16);
        out.array(topics.into_keys(), Writer::string);
        out.bytes(&own.into_bytes());
        out.into_bytes()
    }

    /// The inverse of [`Config::profile`].
    pub(super) fn decode(profile: &Profile) -> Decoded<Config> {
        let encoded = profile.protocols.first().map(|(_, bytes)| bytes.clone());
        let mut classic = Reader::new(encoded.unwrap_or_default(), 0, false);
        let (_version, all_names) = (classic.i16()?, classic.array(Reader::string)?);

        let input = &mut Reader::new(classic.bytes()?, 0, true);
        let mut subscription = Subscription { pattern: input.string()?, names: BTreeSet::new() };
        let assignor = input.nullable_string()?.as_deref().and_then(Assignor::named);
        let (rack, heartbeat) = (input.nullable_string()?, input.i64()?.unsigned_abs());
        let mut topics = Vec::new();
        for name in all_names {
            let (is_listed, id, partitions) = (input.bool()?, input.uuid()?, input.i32()?);
            if partitions >= 0 {
                topics.push(SubscribedTopic { id, name: name.as_str().into(), partitions });
            }
            subscription.names.extend(is_listed.then_some(name));
        }
        topics.sort_by_key(|topic| topic.id);
        let timeouts = Timeouts {
            heartbeat: Duration::from_millis(heartbeat),
            session: profile.session_timeout,
            rebalance: profile.rebalance_timeout,
        };
        Ok(Config { subscription, topics: topics.into(), assignor, rack, timeouts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_keeps_listed_matched_and_missing_topics_apart() {
        let topic = |id, name: &str| SubscribedTopic { id, name: name.into(), partitions: 3 };
        let [heartbeat, session, rebalance] = [1, 2, 3].map(Duration::from_secs);
        let names = ["listed", "missing"].map(str::to_owned).into();
        let config = Config {
            subscription: Subscription { names, pattern: "m.*d".into() },
            topics: [topic(1, "matched"), topic(2, "listed")].into(),
            assignor: Some(Assignor::Range),
            rack: Some("a".into()),
            timeouts: Timeouts { heartbeat, session, rebalance },
        };
        assert_eq!(Config::decode(&config.profile(Profile::default())), Ok(config));
    }
}
