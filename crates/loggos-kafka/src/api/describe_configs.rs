//! DescribeConfigs: the settings of topics, brokers and groups, and where each value comes from.

use std::collections::HashSet;

use super::call::Call;
use super::group_settings::{self, OF_GROUPS};
use super::resource::{Resource, Target};
use super::topic_changes::{admin_failure, unknown_topic};
use crate::brokers::Cluster;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::groups::scope_name;
use crate::settings::{self, Kind, Setting, Settings};
use crate::topics::{Topic, log_name};
use crate::wire::{Decoded, Reader, Writer};

#[derive(Debug)]
pub(super) struct DescribeConfigs {
    /// Each resource with the names of the wanted settings. An empty list asks for all of them.
    resources: Vec<(Resource, Vec<String>)>,
    wants_synonyms: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Topic = 1,
    Broker = 2,
    AllBrokers = 3,
    /// A flag or a fixed property of the gateway, which no request can change.
    Static = 4,
    Default = 5,
    Group = 8,
}

#[derive(Debug)]
pub(super) struct Entry {
    name: &'static str,
    kind: Kind,
    /// The effective value, followed by the values that it overrides.
    values: Vec<(String, Source)>,
    /// The name of the broker setting that provides this setting's default.
    inherited_name: &'static str,
}

impl Entry {
    /// Takes the value from the first of the `layers` that sets it.
    fn of(setting: &Setting, layers: &[(&Settings, Source)]) -> Entry {
        let set = layers.iter().filter(|(layer, _)| layer.is_set(setting));
        let mut values =
            Vec::from_iter(set.map(|(layer, source)| (layer.get(setting).to_owned(), *source)));
        values.push((setting.default.to_owned(), Source::Default));
        let inherited_name = settings::default_of(setting).unwrap_or(setting.name);
        Entry { name: setting.name, kind: setting.kind, values, inherited_name }
    }

    fn fixed(name: &'static str, kind: Kind, value: impl ToString) -> Entry {
        Entry {
            name,
            kind,
            values: vec![(value.to_string(), Source::Static)],
            inherited_name: name,
        }
    }

    fn source(&self) -> Source {
        self.values[0].1
    }

    /// Writes the fields that the DescribeConfigs and CreateTopics responses have in common.
    pub(super) fn write_summary(&self, out: &mut Writer) {
        let (is_read_only, is_sensitive) = (self.source() == Source::Static, false);
        out.string(self.name);
        out.string(&self.values[0].0);
        out.bool(is_read_only);
        if out.version == 0 {
            out.bool(self.source() == Source::Default);
        } else {
            out.i8(self.source() as i8);
        }
        out.bool(is_sensitive);
    }

    fn write(&self, out: &mut Writer, wants_synonyms: bool) {
        self.write_summary(out);
        if out.version == 0 {
            return;
        }
        let synonyms = if wants_synonyms { &self.values[..] } else { &[] };
        out.structs(synonyms, |out, (value, source)| {
            out.string(if *source == Source::Topic { self.name } else { self.inherited_name });
            out.string(value);
            out.i8(*source as i8);
        });
        out.since(3, |out| {
            out.i8(match self.kind {
                Kind::Boolean | Kind::False => 1,
                Kind::Text | Kind::Choice(_) => 2,
                Kind::Int(_) => 3,
                Kind::Long(_) => 5,
                Kind::Ratio => 6,
                Kind::List | Kind::Choices(_) => 7,
            });
            let documentation = None;
            out.nullable_string(documentation);
        });
    }
}

pub(super) fn topic_entries(topic: &Topic, has_tier: bool) -> Vec<Entry> {
    let layers = [(&topic.settings, Source::Topic), (&topic.inherited, Source::AllBrokers)];
    // Tools write back the settings that they read, so the reported default must not turn tiering
    // off.
    let default = |setting: &Setting| {
        if has_tier && setting.name == settings::REMOTE_STORAGE.name {
            "true"
        } else {
            setting.default
        }
    };
    settings::OF_TOPICS
        .iter()
        .map(|setting| Entry::of(&Setting { default: default(setting), ..*setting }, &layers))
        .collect()
}

fn broker_entries(caller: &Caller, cluster: &Cluster, id: &str) -> Vec<Entry> {
    let (rows, options) = (caller.app.topics.broker_settings.cached(), &caller.app.options);
    let own = (!id.is_empty()).then_some((id, Source::Broker));
    let layers = own.into_iter().chain([("", Source::AllBrokers)]);
    let layers = Vec::from_iter(layers.filter_map(|(key, of)| Some((&*rows.get(key)?.value, of))));
    let stored = settings::of_all_brokers().into_iter().map(|setting| Entry::of(&setting, &layers));
    if id.is_empty() {
        return stored.filter(|entry| entry.source() != Source::Default).collect();
    }
    let fixed = [
        Entry::fixed("auto.create.topics.enable", Kind::Boolean, options.creates_topics),
        Entry::fixed("broker.id", Kind::Int(0), id),
        Entry::fixed("default.replication.factor", Kind::Int(1), cluster.replication_factor()),
        Entry::fixed("delete.topic.enable", Kind::Boolean, true),
        Entry::fixed("num.partitions", Kind::Int(1), options.partitions),
    ];
    let broker = cluster.brokers.iter().find(|broker| broker.id.to_string() == id);
    let rack = broker.and_then(|broker| broker.rack.as_ref());
    let rack = rack.map(|rack| Entry::fixed("broker.rack", Kind::Text, rack));
    fixed.into_iter().chain(rack).chain(stored).collect()
}

fn describe(
    caller: &Caller,
    cluster: &Cluster,
    of: &Resource,
    has_tier: bool,
) -> Result<Vec<Entry>, Failure> {
    let why = "the token does not permit `describe-configs` here";
    match of.target(cluster)? {
        Target::Broker(id) => Ok(broker_entries(caller, cluster, id)),
        Target::Group(name) if caller.account.token().sees_settings(&scope_name(name)) => {
            let own = group_settings::of(&caller.app.topics.broker_settings.cached(), name);
            Ok(OF_GROUPS.iter().map(|it| Entry::of(it, &[(&own, Source::Group)])).collect())
        }
        Target::Group(_) => Err(Code::GroupAuthorizationFailed.because(why)),
        Target::Topic(name) => match caller.app.topics.cached(name) {
            Some(topic) if caller.sees_settings_of(&topic) => Ok(topic_entries(&topic, has_tier)),
            None if caller.account.token().sees_settings(&log_name(name, 0)) => {
                Err(unknown_topic())
            }
            _ => Err(Code::TopicAuthorizationFailed.because(why)),
        },
    }
}

impl Call for DescribeConfigs {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let mut resources = input.structs(|input| {
            let resource = Resource::decode(input)?;
            Ok((resource, input.nullable_array(Reader::string)?.unwrap_or_default()))
        })?;
        let mut seen = HashSet::new();
        resources.retain(|(resource, _)| seen.insert(resource.clone()));
        let wants_synonyms = input.since(1, Reader::bool)?.unwrap_or(false);
        let _wants_documentation = input.since(3, Reader::bool)?;
        Ok(DescribeConfigs { resources, wants_synonyms })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let cluster = caller.app.brokers.cluster().await;
        let topics = &caller.app.topics;
        let read =
            tokio::try_join!(topics.has_tier(), topics.refresh(), topics.broker_settings.read());
        let read = read.map(|(has_tier, ..)| has_tier).map_err(admin_failure);
        out.throttle_time();
        out.structs(&self.resources, |out, (resource, names)| {
            let result =
                read.clone().and_then(|has_tier| describe(caller, &cluster, resource, has_tier));
            resource.write_result(out, &result);
            let mut entries = result.unwrap_or_default();
            entries.retain(|entry| names.is_empty() || names.iter().any(|name| name == entry.name));
            out.structs(entries, |out, entry| entry.write(out, self.wants_synonyms));
        });
    }
}
