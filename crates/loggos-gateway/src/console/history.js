// The charts of the last hour.

import { request } from "./api.js";
import { Chart } from "./chart.js";
import { alertBox, div, element, select } from "./dom.js";
import { bytes, compact, duration } from "./format.js";
import { poll } from "./tasks.js";

const REFRESH_MS = 5000;
const AXIS_MS_MIN = 120_000;

/** One series for each field of the samples. `fields` maps a series' name to its field. */
const ofCluster = fields => samples => Object.entries(fields).map(([name, field]) =>
  ({ name, values: samples.map(sample => sample[field]) }));

/** One series for each node. */
const ofNodes = field => samples => {
  const ids = new Set(samples.flatMap(sample => sample.nodes.map(({ node }) => node)));
  return [...ids].sort((a, b) => a - b).map(id => ({
    name: `node ${id}`,
    values: samples.map(sample => sample.nodes.find(({ node }) => node === id)?.[field] ?? null),
  }));
};

const CHARTS = [
  { title: "Throughput", format: compact, series: ofCluster({ "records/s": "records_per_s" }) },
  {
    title: "Commit latency",
    format: us => duration(us / 1e6),
    series: ofCluster({ p50: "commit_us_p50", p99: "commit_us_p99", "p99.9": "commit_us_p999" }),
  },
  { title: "Lag in slots", format: compact, series: ofNodes("lag_slots") },
  { title: "Disk writes/s", format: bytes, base: 1024, series: ofNodes("written_bytes_per_s") },
  { title: "Disk used", format: bytes, base: 1024, series: ofNodes("log_bytes") },
  { title: "Disk free", format: bytes, base: 1024, series: ofNodes("disk_free_bytes") },
];

export function historyCharts(signal) {
  const charts = CHARTS.map(options => new Chart(options, signal));
  const minutes = select({ 5: "Last 5 minutes", 15: "Last 15 minutes", 60: "Last hour" }, "60");
  const alert = alertBox();
  let history = { samples: [] };

  function draw() {
    if (!history.samples.length) return;
    // The axis follows the gateway's clock, which may differ from the browser's.
    const toMs = history.samples.at(-1).timestamp_ms;
    const samples = history.samples.filter(of => toMs - of.timestamp_ms <= minutes.value * 60_000);
    const times = samples.map(sample => sample.timestamp_ms);
    const fromMs = Math.min(times[0], toMs - AXIS_MS_MIN);
    const axis = { times, fromMs, toMs, gapMs: 2 * history.interval_ms };
    CHARTS.forEach(({ series }, at) => charts[at].update({ ...axis, series: series(samples) }));
  }

  Object.assign(minutes, { ariaLabel: "Period", onchange: draw });
  poll(REFRESH_MS, signal, async () => {
    history = await request("api/v1/cluster/history", { signal });
    alert.textContent = "";
    draw();
  }, error => (alert.textContent = `The charts are out of date. ${error.message}`));

  return div("",
    div("row spread", element("h2", {}, "History"), minutes),
    alert,
    div("charts", ...charts.map(chart => chart.element)));
}
