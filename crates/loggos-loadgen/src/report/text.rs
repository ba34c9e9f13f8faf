//! Formats the report as a table with human-readable numbers.
//!
//! Printed by `cli`, which also uses [`count`] and [`bytes`] for lines of its own.

use std::fmt::{self, Write};

use super::{DURABILITY_NULL, OperationsReport, Report};
use loggos_bench::report::{bytes, count};

impl Report {
    /// The report as a table to read, with a line break at the end.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        self.write_text(&mut text).expect("writing to a string does not fail");
        text
    }

    /// Formats the header lines about the host and cluster, which all runs of a sweep share.
    pub fn head_to_text(&self) -> String {
        let mut text = String::new();
        self.write_head(&mut text).expect("writing to a string does not fail");
        text
    }

    fn write_text(&self, out: &mut String) -> fmt::Result {
        self.write_head(out)?;
        self.write_workload(out)?;
        writeln!(out)?;
        self.write_operations(out)?;
        self.write_costs(out)
    }

    fn write_head(&self, out: &mut String) -> fmt::Result {
        let host = &self.host;
        writeln!(out, "loggos {} ({})", self.version, self.commit)?;
        writeln!(
            out,
            "host      {} cpus, {}, {} memory, kernel {}",
            host.cpus,
            host.cpu_model,
            bytes(host.memory_bytes as f64),
            host.kernel
        )?;
        if let Some(filesystem) = &host.filesystem {
            writeln!(out, "disk      {filesystem} on {}", host.disk.as_deref().unwrap_or("?"))?;
        }
        let cluster = &self.cluster;
        if cluster.durability == super::DURABILITY_UNKNOWN {
            return writeln!(out, "cluster   unknown: behind the gateways that were named");
        }
        if cluster.durability == DURABILITY_NULL {
            return writeln!(out, "cluster   none: a null server answers at once, stores nothing");
        }
        write!(
            out,
            "cluster   {} {}, {}, {}durability {}",
            cluster.nodes,
            if cluster.nodes == 1 { "node" } else { "nodes" },
            if cluster.local { "embedded on this host" } else { "elsewhere" },
            cluster.io.map_or(String::new(), |io| format!("io {}, ", io.name())),
            cluster.durability
        )?;
        if let Some(replicas) = cluster.replicas {
            write!(out, ", {replicas} replicas of each group")?;
        }
        match cluster.preallocate_bytes {
            None | Some(0) => writeln!(out),
            Some(ahead) => writeln!(out, ", {} of log preallocated on each", bytes(ahead as f64)),
        }
    }

    fn write_workload(&self, out: &mut String) -> fmt::Result {
        let w = &self.workload;
        write!(
            out,
            "load      {} connections x {} in flight, {} x {} B an append, {} loop",
            w.connections, w.inflight, w.records_per_append, w.record_bytes, w.pacing
        )?;
        if let Some(rate) = w.rate_per_s {
            write!(out, " at {} records/s", count(rate))?;
        }
        if let Some(level) = w.level {
            write!(out, ", {}% appends, reads at level {level}", w.append_percent)?;
            write!(out, " from {}", w.read_from.unwrap_or("leader"))?;
        }
        if w.protocol != "native" {
            write!(out, ", protocol {}", w.protocol)?;
        }
        if w.sessions {
            write!(out, ", in sessions")?;
        }
        if w.sessions && !w.runs {
            write!(out, " without runs")?;
        }
        if matches!(w.payload, "json" | "file") {
            write!(out, ", {} payload", w.payload)?;
        }
        if w.compression != "none" {
            write!(out, ", compressed with {}", w.compression)?;
        }
        if w.logs > 1 {
            write!(out, ", over {} logs", count(w.logs as f64))?;
        }
        if self.interrupted {
            return writeln!(
                out,
                ", interrupted {:.1} s after {} s of warm-up",
                w.duration_s, w.warmup_s
            );
        }
        writeln!(out, ", {} s after {} s of warm-up", w.duration_s, w.warmup_s)
    }

    fn write_operations(&self, out: &mut String) -> fmt::Result {
        let columns = [("appends", Some(&self.appends)), ("reads", self.reads.as_ref())];
        let columns: Vec<_> =
            columns.into_iter().filter_map(|(name, c)| c.map(|c| (name, c))).collect();
        type Cell = fn(&OperationsReport) -> String;
        let rows: [(&str, &str, Cell); 13] = [
            ("ok", "", |o| count(o.ok as f64)),
            ("failed", "", |o| count(o.failed as f64)),
            ("unknown", "", |o| count(o.unknown as f64)),
            ("rate", "/s", |o| count(o.per_s)),
            ("records", "/s", |o| count(o.records_per_s)),
            ("bandwidth", "MB/s", |o| format!("{:.1}", o.bytes_per_s / 1e6)),
            ("p50", "us", |o| format!("{:.1}", o.latency_us.p50)),
            ("p90", "us", |o| format!("{:.1}", o.latency_us.p90)),
            ("p99", "us", |o| format!("{:.1}", o.latency_us.p99)),
            ("p99.9", "us", |o| format!("{:.1}", o.latency_us.p999)),
            ("p99.99", "us", |o| format!("{:.1}", o.latency_us.p9999)),
            ("max", "us", |o| format!("{:.1}", o.latency_us.max)),
            ("mean", "us", |o| format!("{:.1}", o.latency_us.mean)),
        ];
        write!(out, "{:<10}{:<6}", "", "unit")?;
        for (name, _) in &columns {
            write!(out, "{name:>16}")?;
        }
        writeln!(out)?;
        for (name, unit, cell) in rows {
            write!(out, "{name:<10}{unit:<6}")?;
            for (_, operations) in &columns {
                write!(out, "{:>16}", cell(operations))?;
            }
            writeln!(out)?;
        }
        writeln!(out)
    }

    fn write_follow(&self, out: &mut String) -> fmt::Result {
        let Some(f) = &self.follow else { return Ok(()) };
        writeln!(
            out,
            "follow    {} followers got {} records, {}/s",
            count(f.followers as f64),
            count(f.records as f64),
            bytes(f.bytes_per_s)
        )?;
        writeln!(
            out,
            "          from append to follower p50 {:.1} us, p99 {:.1} us, p99.9 {:.1} us, \
             max {:.1} us",
            f.latency_us_p50, f.latency_us_p99, f.latency_us_p999, f.latency_us_max
        )?;
        if f.late > 0 {
            writeln!(out, "          {} of them had not got everything in time", f.late)?;
        }
        Ok(())
    }

    fn write_pace(&self, out: &mut String) -> fmt::Result {
        let Some(pace) = &self.pace else { return Ok(()) };
        let reads_per_s = self.reads.as_ref().map_or(0.0, |reads| reads.per_s);
        let answered_per_s = self.appends.per_s + reads_per_s;
        writeln!(
            out,
            "pace      sent after it was due: p50 {:.1} us, p99 {:.1} us, max {:.1} us",
            pace.lag_us_p50, pace.lag_us_p99, pace.lag_us_max
        )?;
        match pace.warning(answered_per_s, self.workload.inflight) {
            Some(warning) => writeln!(out, "          {warning}"),
            None => Ok(()),
        }
    }

    fn write_agents(&self, out: &mut String) -> fmt::Result {
        for agent in self.agents.iter().flatten() {
            let reads_per_s = agent.reads.as_ref().map_or(0.0, |reads| reads.per_s);
            writeln!(
                out,
                "agent     {}: {} connections, {} operations/s, p99 {:.1} us, {:.2} s of cpu",
                agent.agent,
                agent.connections,
                count(agent.appends.per_s + reads_per_s),
                agent.appends.latency_us.p99,
                agent.cpu_s
            )?;
        }
        Ok(())
    }

    fn write_stages(&self, out: &mut String) -> fmt::Result {
        let Some(stages) = &self.stages else { return Ok(()) };
        let passed = stages.iter().filter(|stage| stage.count > 0);
        let medians: Vec<_> =
            passed.map(|stage| format!("{} {:.1}", stage.stage, stage.us_p50)).collect();
        writeln!(out, "stages    at the leader, median us: {}", medians.join(", "))
    }

    fn write_costs(&self, out: &mut String) -> fmt::Result {
        self.write_pace(out)?;
        self.write_agents(out)?;
        self.write_follow(out)?;
        if let Some(b) = &self.batching {
            writeln!(
                out,
                "batching  {} slots, {:.1} records a slot, {} durable writes, {} of log",
                count(b.slots as f64),
                b.records_per_slot_mean,
                count(b.durable_writes as f64),
                bytes(b.log_bytes as f64)
            )?;
        }
        if let Some(floor) = &self.floor {
            writeln!(
                out,
                "baseline  durable write {:.1} us, round trip {:.1} us, lone commit {:.1} us, \
                 {}/s durable, {}/s to fresh blocks, {}/s sustained",
                floor.durable_write_us_p50,
                floor.round_trip_us_p50,
                floor.commit_us,
                bytes(floor.durable_bytes_per_s),
                bytes(floor.fresh_bytes_per_s),
                bytes(floor.sustained_bytes_per_s)
            )?;
            writeln!(
                out,
                "          three writers at once: durable write {:.1} us, commit {:.1} us, \
                 {}/s together",
                floor.shared_write_us_p50,
                floor.shared_commit_us,
                bytes(floor.shared_bytes_per_s)
            )?;
            // A null server writes nothing.
            let is_null = self.cluster.durability == DURABILITY_NULL;
            if floor.commit_us > 0.0 && self.appends.ok > 0 && !is_null {
                let ratio = self.appends.latency_us.p50 / floor.commit_us;
                writeln!(out, "          p50 is {ratio:.2} x the lone commit's baseline")?;
            }
        }
        self.write_stages(out)?;
        let resources = &self.resources;
        write!(out, "cost      ")?;
        if let Some(cpu_s) = resources.server_cpu_s {
            write!(out, "servers {cpu_s:.2} s of cpu, ")?;
        }
        if let Some(rss) = resources.server_rss_bytes_max {
            write!(out, "at most {} resident, ", bytes(rss as f64))?;
        }
        writeln!(out, "load generator {:.2} s of cpu", resources.loadgen_cpu_s)?;
        let parts = [
            ("servers", "an append", resources.server_cpu_us_per_append),
            ("load generator", "an operation", resources.loadgen_cpu_us_per_op),
        ];
        let parts: Vec<_> = parts
            .into_iter()
            .filter_map(|(who, each, us)| us.map(|us| format!("{who} {us:.2} us of cpu {each}")))
            .collect();
        if parts.is_empty() { Ok(()) } else { writeln!(out, "          {}", parts.join(", ")) }
    }
}
