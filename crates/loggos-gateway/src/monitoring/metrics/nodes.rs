//! Converts the status of nodes to metrics. The names are stable; `docs/http.md` lists them.

use std::collections::BTreeSet;
use std::fmt;
use std::mem::replace;

use loggos_client::NodeStatus;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::samples::{Labels, Sample, with, write};

#[derive(Debug, Default)]
pub(super) struct Nodes {
    /// Each node's address, with its status for one group, if it answered.
    pub(super) replicas: Vec<(String, Option<NodeStatus>)>,
    /// The address of each node that holds no replica, and whether the node runs.
    pub(super) idle: Vec<(String, bool)>,
}

/// Extracts a metric's value from a node's status for one group.
type OfGroup = fn(&NodeStatus) -> Option<f64>;

/// The gauges reported per node and group.
const GAUGES: &[(&str, &str, OfGroup)] = &[
    ("leader", "Node that leads the group, 0 when none is known", |s| {
        Some(s.leader.unwrap_or(0).into())
    }),
    ("ballot_round", "Round of the ballot that the node has promised", |s| {
        Some(s.ballot.round as f64)
    }),
    ("epoch", "Number of the configuration", |s| Some(s.epoch.into())),
    ("chosen_slot", "Every slot up to here is known to be chosen", |s| Some(s.chosen as f64)),
    ("applied_slot", "Every slot up to here is applied", |s| Some(s.applied as f64)),
    ("durable_slot", "Every slot up to here is on the node's disk", |s| Some(s.durable as f64)),
    ("trimmed_slot", "Slots up to here are no longer kept", |s| Some(s.trimmed as f64)),
    ("disk_full", "Whether the node rejects appends because its disk is full", |s| {
        flag(s.disk_full)
    }),
    ("clock_jump_seconds", "A jump of the clocks that retention does not follow yet", |s| {
        Some(s.clock.jump_ms as f64 / 1e3)
    }),
    ("time_ahead_seconds", "How far the group's time is ahead of the clocks", |s| {
        Some(s.clock.log_ahead_ms as f64 / 1e3)
    }),
    ("vote_lost", "Whether the node has no vote after damage to its log", |s| flag(s.vote_lost)),
    ("state_differs", "Nodes whose state differs from this node's", |s| {
        Some(s.state.differs.len() as f64)
    }),
    ("unrepaired_slots", "Damaged slots that wait for a copy from a peer", |s| {
        Some(s.damage.unrepaired_slots as f64)
    }),
    ("log_bytes", "Bytes of the log's segments on the disk", |s| Some(s.log_bytes as f64)),
    ("segments", "Segment files", |s| Some(s.log_bytes.checked_div(s.segment_bytes)? as f64)),
    ("spare_bytes", "Bytes of preallocated segments", |s| Some(s.spare_bytes as f64)),
    ("space_held_bytes", "Disk space kept only for a member that is behind", |s| {
        Some(s.space_held.map_or(0, |held| held.bytes) as f64)
    }),
    ("compaction_running", "Whether the node leads a compaction", |s| flag(s.compaction.running)),
    ("lease_remaining_seconds", "Time until the leader lease expires", |s| {
        s.lease.map(|lease| lease.remaining_ms as f64 / 1e3)
    }),
    ("backpressured_clients", "Clients whose input is held back", |s| {
        Some(s.activity.backpressured_clients as f64)
    }),
    ("waiting_readers", "Subscribers, and reads that wait for new records", |s| {
        Some(s.activity.waiting_readers as f64)
    }),
    ("sessions", "Open sessions of clients", |s| Some(s.sessions.open as f64)),
    ("session_results", "Results of appends that are kept for retries", |s| {
        Some(s.sessions.results as f64)
    }),
    ("client_connections", "Connections of clients", |s| {
        Some(s.resources.client_connections.into())
    }),
    ("tokens", "Access tokens other than the root token", |s| Some(s.security.tokens.into())),
];

/// The counters reported per node and group. They reset when the node restarts.
const COUNTERS: &[(&str, &str, OfGroup)] = &[
    ("records", "Records in the slots that were chosen", |s| Some(s.batching.records as f64)),
    ("damaged_entries", "Damaged places found in the log", |s| Some(s.damage.found as f64)),
    ("repaired_slots", "Damaged slots that got a copy from a peer", |s| {
        Some(s.damage.repaired_slots as f64)
    }),
    ("slots", "Slots that were chosen", |s| Some(s.batching.slots as f64)),
    ("durable_writes", "Durable writes of the log", |s| Some(s.batching.durable_writes as f64)),
    ("log_written_bytes", "Bytes written to the log", |s| Some(s.batching.log_bytes as f64)),
    ("compaction_written_bytes", "Bytes that this node's compactions have added to the log", |s| {
        Some(s.compaction.written_bytes as f64)
    }),
    ("elections", "Elections that the node has started", |s| Some(s.activity.elections as f64)),
    ("transfers", "Leadership transfers started", |s| Some(s.activity.transfers as f64)),
    ("step_downs", "Times that the leader stepped down for a lost quorum or a hung disk", |s| {
        Some(s.activity.step_downs as f64)
    }),
    ("retention_trims", "Trims proposed for retention", |s| {
        Some(s.activity.retention_trims as f64)
    }),
    ("reclaimed_segments", "Segments removed or recycled", |s| {
        Some(s.activity.reclaimed_segments as f64)
    }),
    ("checkpoints", "Checkpoints written", |s| Some(s.activity.checkpoints as f64)),
    ("snapshots_installed", "Snapshots received", |s| Some(s.activity.snapshots_installed as f64)),
    ("reads", "Reads of clients answered", |s| Some(s.activity.reads as f64)),
    ("cache_hits", "Reads completed from the cache", |s| Some(s.activity.cache_hits as f64)),
    ("cache_misses", "Slots read from the disk for clients", |s| {
        Some(s.activity.cache_misses as f64)
    }),
    ("client_pauses", "Times that a client did not read its replies fast enough", |s| {
        Some(s.activity.client_pauses as f64)
    }),
    ("peer_pauses", "Times that a peer had too much unacknowledged data", |s| {
        Some(s.activity.peer_pauses as f64)
    }),
    ("sessions_opened", "Sessions opened", |s| Some(s.sessions.opened as f64)),
    ("sessions_refused", "Sessions rejected because the session table was full", |s| {
        Some(s.sessions.refused as f64)
    }),
    ("sessions_expired", "Sessions ended by their time-out", |s| Some(s.sessions.expired as f64)),
    ("authentication_failures", "Connections refused for their token or certificate", |s| {
        Some(s.security.authentication_failures as f64)
    }),
    ("tls_failures", "Failed TLS handshakes", |s| Some(s.security.tls_failures as f64)),
    ("throttles", "Times that a quota slowed a client down", |s| Some(s.security.throttles as f64)),
];

/// The gauges reported once per process, for resources that its groups share.
const PROCESS_GAUGES: &[(&str, &str, OfGroup)] = &[
    ("uptime_seconds", "Time since the node started", |s| Some(s.resources.uptime_ms as f64 / 1e3)),
    ("disk_bytes", "Size of the file system", |s| Some(s.resources.disk_bytes? as f64)),
    ("disk_free_bytes", "Free space there", |s| Some(s.resources.disk_free_bytes? as f64)),
    ("certificate_expiry_seconds", "When the first certificate expires, since 1970", |s| {
        Some(s.resources.certificate.as_ref()?.expires_ms as f64 / 1e3)
    }),
    ("resident_bytes_max", "Largest resident set so far", |s| {
        Some(s.resources.rss_bytes_max as f64)
    }),
];

const PROCESS_COUNTERS: &[(&str, &str, OfGroup)] = &[
    ("cpu_seconds", "CPU time used, user and system", |s| Some(s.resources.cpu_us as f64 / 1e6)),
    ("log_lines_dropped", "Log lines dropped because standard error was blocked or closed", |s| {
        Some(s.resources.log_lines_dropped as f64)
    }),
];

fn flag(value: bool) -> Option<f64> {
    Some(u8::from(value).into())
}

fn of_node(status: &NodeStatus) -> Labels {
    vec![("node", status.node.to_string())]
}

fn of_group(status: &NodeStatus) -> Labels {
    vec![("node", status.node.to_string()), ("group", status.group.to_string())]
}

impl Nodes {
    /// One status for each group that answered.
    fn groups(&self) -> impl Iterator<Item = &NodeStatus> {
        self.replicas.iter().filter_map(|(_, status)| status.as_ref())
    }

    /// One status for each process.
    fn processes(&self) -> impl Iterator<Item = &NodeStatus> {
        let mut seen = BTreeSet::new();
        self.groups().filter(move |status| seen.insert(status.node))
    }

    /// Whether each node responds. The label is the address, as a silent node reports no id.
    fn up(&self) -> Vec<Sample> {
        let mut seen = BTreeSet::new();
        let replicas = self.replicas.iter().map(|(address, status)| (address, status.is_some()));
        let all = Vec::from_iter(replicas.chain(self.idle.iter().map(|(at, runs)| (at, *runs))));
        let addresses = all.iter().map(|(address, _)| *address).filter(|at| seen.insert(*at));
        addresses
            .map(|at| (vec![("address", at.clone())], u8::from(all.contains(&(at, true))).into()))
            .collect()
    }

    fn encode_members(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let members = || {
            self.groups().flat_map(|status| {
                let others = status.members.iter().filter(|member| member.id != status.node);
                others
                    .map(move |member| (status, member, with(of_group(status), "peer", member.id)))
            })
        };
        let connected =
            members().map(|(_, member, labels)| (labels, u8::from(member.connected).into()));
        let what = ("peer_connected", "Whether the node is connected to the peer");
        write(encoder, what, MetricType::Gauge, connected)?;
        let lags = members().filter_map(|(status, member, labels)| {
            Some((labels, status.chosen.saturating_sub(member.chosen?) as f64))
        });
        let what = ("peer_lag_slots", "Slots that the peer is behind, as last heard");
        write(encoder, what, MetricType::Gauge, lags)?;
        let contacts = members()
            .filter_map(|(_, member, labels)| Some((labels, member.last_contact_ms? as f64 / 1e3)));
        let what = ("peer_last_contact_seconds", "Time since the peer was last heard");
        write(encoder, what, MetricType::Gauge, contacts)
    }

    fn encode_limits(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let limits = || {
            self.groups().flat_map(|status| {
                status.limits.iter().map(|limit| {
                    // The names of key spaces have no character that needs escaping.
                    let space = limit.key_space.as_deref().unwrap_or_default();
                    (with(with(of_group(status), "limit", &limit.name), "key_space", space), limit)
                })
            })
        };
        let used = limits().map(|(labels, limit)| (labels, limit.used as f64));
        write(encoder, ("limit_used", "How much of a limit is in use"), MetricType::Gauge, used)?;
        let max = limits().map(|(labels, limit)| (labels, limit.max as f64));
        write(
            encoder,
            ("limit_max", "The use at which requests are refused"),
            MetricType::Gauge,
            max,
        )
    }

    fn encode_key_spaces(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Value = fn(&loggos_client::KeySpaceStatus) -> u64;
        let gauges: [(&str, &str, Value); 7] = [
            ("key_space_revision", "The newest revision", |of| of.revision),
            ("key_space_compacted_revision", "The oldest readable revision", |of| of.compacted),
            ("key_space_keys", "Keys that exist", |of| of.keys),
            ("key_space_leases", "Key leases that have not ended", |of| of.leases),
            ("key_space_bytes", "The size of keys, history and leases", |of| of.bytes),
            ("key_space_quota_bytes", "The size at which puts are rejected", |of| of.quota_bytes),
            ("key_space_alarm", "Whether the key space has an alarm", |of| of.alarm.into()),
        ];
        gauges.into_iter().try_for_each(|(name, help, value)| {
            let samples = self.groups().flat_map(|status| {
                let spaces = status.key_spaces.iter();
                spaces.map(move |of| {
                    (with(of_group(status), "key_space", &of.name), value(of) as f64)
                })
            });
            write(encoder, (name, help), MetricType::Gauge, samples)
        })
    }

    fn encode_failures(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let failures = self.groups().flat_map(|status| {
            let counts = status.failures.iter();
            counts.map(|(code, count)| (with(of_group(status), "code", code), *count as f64))
        });
        let what = ("failures", "Requests of clients answered with an error, by its code");
        write(encoder, what, MetricType::Counter, failures)
    }

    fn encode_stages(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let stages = || {
            self.groups().flat_map(|status| {
                let passed = status.stages.iter().filter(|stage| stage.count > 0);
                passed.map(move |stage| (stage, with(of_group(status), "stage", &stage.stage)))
            })
        };
        let sums =
            stages().map(|(stage, labels)| (labels, stage.us_mean * stage.count as f64 / 1e6));
        let what = ("stage_seconds", "Time that slots have spent in each stage of a commit");
        write(encoder, what, MetricType::Counter, sums)?;
        let counts = stages().map(|(stage, labels)| (labels, stage.count as f64));
        let what = ("stage_passes", "How often the stage was passed");
        write(encoder, what, MetricType::Counter, counts)?;
        let percentiles = stages().flat_map(|(stage, labels)| {
            let percentiles = [("50", stage.us_p50), ("99", stage.us_p99), ("99.9", stage.us_p999)];
            percentiles.map(|(name, us)| (with(labels.clone(), "percentile", name), us / 1e6))
        });
        let what = ("stage_latency_seconds", "Time for one pass of the stage, since the start");
        write(encoder, what, MetricType::Gauge, percentiles)?;
        let (name, help) = ("stage_duration_seconds", "Time for one pass of the stage");
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (stage, labels) in stages() {
            let bounded = stage.buckets.iter().map(|(us, count)| (f64::from(*us) / 1e6, *count));
            // Convert cumulative counts to per-bucket counts, because the encoder accumulates them.
            let mut below = 0;
            let apart =
                |(le, count): (f64, u64)| (le, count.saturating_sub(replace(&mut below, count)));
            let buckets: Vec<_> = bounded.chain([(f64::MAX, stage.count)]).map(apart).collect();
            let sum = stage.us_mean * stage.count as f64 / 1e6;
            let mut sample = metric.encode_family(&labels)?;
            sample.encode_histogram::<NoLabelSet>(sum, stage.count, &buckets, None)?;
        }
        Ok(())
    }
}

impl Collector for Nodes {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let up = ("up", "Whether the node answers");
        write(encoder, up, MetricType::Gauge, self.up())?;
        let info = self.processes().map(|status| {
            let io = status.resources.io.map_or("unknown", |io| io.name());
            let labels = with(of_node(status), "version", &status.version);
            let labels = with(labels, "cluster", &status.cluster);
            (with(labels, "io", io), 1.0)
        });
        write(encoder, ("build_info", "Version and backend of the node"), MetricType::Gauge, info)?;
        let roles = self.groups().map(|status| {
            let role = format!("{:?}", status.role).to_lowercase();
            (with(of_group(status), "role", role), 1.0)
        });
        write(encoder, ("role", "The node's role in the group"), MetricType::Gauge, roles)?;
        let of_groups = [(GAUGES, MetricType::Gauge), (COUNTERS, MetricType::Counter)];
        for (metrics, kind) in of_groups {
            for (name, help, value) in metrics {
                let samples = self.groups().filter_map(|s| Some((of_group(s), value(s)?)));
                write(encoder, (name, help), kind, samples)?;
            }
        }
        let of_processes =
            [(PROCESS_GAUGES, MetricType::Gauge), (PROCESS_COUNTERS, MetricType::Counter)];
        for (metrics, kind) in of_processes {
            for (name, help, value) in metrics {
                let samples = self.processes().filter_map(|s| Some((of_node(s), value(s)?)));
                write(encoder, (name, help), kind, samples)?;
            }
        }
        self.encode_members(encoder)?;
        self.encode_limits(encoder)?;
        self.encode_key_spaces(encoder)?;
        self.encode_failures(encoder)?;
        self.encode_stages(encoder)
    }
}
