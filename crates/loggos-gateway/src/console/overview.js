// The overview: problems, current figures, charts and members.

import { div, element, figures, hint, span, table } from "./dom.js";
import { MISSING, bytes, duration, integer } from "./format.js";
import { groupsOf, problems } from "./health.js";
import { historyCharts } from "./history.js";
import { placementSections } from "./placement.js";
import { transactionsSection } from "./transactions.js";

const LAG_SLOTS_WARNING = 1000;
const COLUMNS = {
  Node: "text", Role: "left", Lag: "", Chosen: "", Applied: "", Durable: "", "Last contact": "",
  "Commit p99": "", "On disk": "", Clients: "", Uptime: "",
};

const sum = values => values.reduce((total, value) => total + value, 0);
const statusesOf = group => group.nodes.map(node => node.status).filter(Boolean);
const commitsOf = status => status.stages.find(({ stage, count }) => stage === "quorum" && count);
const note = ({ level, text }) => element("p", { className: `card note ${level}` }, text);

/** The time since any other member last heard from a node. */
function lastContact(group, node) {
  const times = statusesOf(group)
    .filter(other => other.node !== node)
    .flatMap(other => other.members.find(({ id }) => id === node)?.last_contact_ms ?? []);
  if (!times.length) return MISSING;
  const ms = Math.min(...times);
  return ms ? duration(ms / 1000) : "now";
}

function memberRow(group, { node, address, lag, status }) {
  const [name, contact] = [`${node} · ${address}`, lastContact(group, node)];
  if (!status) return [name, span("bad", "unreachable"), null, null, null, null, contact];
  const role = status.members.find(({ id }) => id === node)?.role ?? "voter";
  const commits = commitsOf(status);
  return [
    name,
    span(status.role === "leader" ? "leader" : "", role === "voter" ? status.role : role),
    span(lag > LAG_SLOTS_WARNING ? "warn" : "", integer(lag)),
    ...[status.chosen, status.applied, status.durable].map(integer),
    contact,
    commits ? duration(commits.us_p99 / 1e6) : MISSING,
    bytes(status.log_bytes),
    integer(status.resources.client_connections),
    duration(status.resources.uptime_ms / 1000),
  ];
}

/** The work of a group's leader between two reports, or null if they cannot be compared. */
function progress(before, now) {
  const [from, to] = [before, now].map(of => of?.nodes.find(n => n.node === now.leader)?.status);
  if (!from || !to) return null;
  const change = read => read(to) - read(from);
  const elapsedMs = change(of => of.resources.uptime_ms);
  if (elapsedMs <= 0) return null;
  return {
    rate: (1000 * change(of => of.batching.records)) / elapsedMs,
    commits: change(of => commitsOf(of)?.count ?? 0),
    commitsUs: change(of => (commitsOf(of)?.count ?? 0) * (commitsOf(of)?.us_mean ?? 0)),
  };
}

function currentFigures(before, groups) {
  const earlier = ({ group }) => before.find(status => status.group === group);
  const changes = groups.map(group => progress(earlier(group), group)).filter(Boolean);
  const total = name => sum(changes.map(change => change[name]));
  const leaders = [...new Set(groups.flatMap(group => group.leader ?? []))];
  const lags = groups.flatMap(group => group.nodes.map(node => node.lag ?? 0));
  const members = groups.flatMap(group => group.nodes);
  const count = some => new Set(some.map(({ node }) => node)).size;
  return figures({
    Leader: leaders.length ? `node ${leaders.join(", ")}` : "none",
    "Members up": `${count(members.filter(({ status }) => status))} of ${count(members)}`,
    "Records/s": changes.length ? integer(Math.round(total("rate"))) : MISSING,
    "Mean commit": total("commits") > 0
      ? duration(total("commitsUs") / total("commits") / 1e6)
      : MISSING,
    "Largest lag": `${integer(Math.max(0, ...lags))} slots`,
  });
}

function tierSection({ url, groups }, groupCount) {
  // A total that lacks a group would look like a loss of records.
  const overAll = (name, describe) =>
    (groups.length === groupCount ? describe(groups.map(group => group[name])) : MISSING);
  const size = values => bytes(sum(values));
  const lag = values => (sum(values) ? duration(Math.max(...values) / 1000) : "none");
  return div("", element("h2", {}, "Tier"), hint(url), figures({
    Local: overAll("local_bytes", size),
    Tiered: overAll("tiered_bytes", size),
    "Upload lag": overAll("lag_ms", lag),
  }));
}

function identity(groups) {
  const distinct = name => [...new Set(groups.flatMap(statusesOf).flatMap(of => of[name] ?? []))];
  const parts = [
    ...distinct("cluster_id").map(id => `Cluster ${id}`),
    ...distinct("version").map(version => `version ${version}`),
  ];
  return hint(parts.join(" · "));
}

/** Displays the `status` events of the window, whose detail is `{status}` or `{error}`. */
export function overviewView(_route, signal) {
  const [summary, members] = [div(""), div("")];
  let before = [];
  addEventListener("status", ({ detail: { status, error } }) => {
    if (error) {
      summary.replaceChildren(note({ level: "bad", text: error.message }));
      members.replaceChildren();
      return;
    }
    const groups = groupsOf(status);
    summary.replaceChildren(...problems(status).map(note), currentFigures(before, groups));
    if (status.transactions.length) summary.append(transactionsSection(status.transactions));
    if (status.tier) summary.append(tierSection(status.tier, groups.length));
    members.replaceChildren(...groups.flatMap(group => [
      element("h2", {}, groups.length > 1 ? `Members of group ${group.group}` : "Members"),
      table(COLUMNS, group.nodes.map(node => memberRow(group, node))),
    ]), identity(groups));
    if (status.placement) members.prepend(...placementSections(status.placement, groups));
    before = groups;
  }, { signal });
  return [summary, historyCharts(signal), members];
}
