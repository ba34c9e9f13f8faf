// Finds the problems in a cluster's status.

import { bytes, duration, integer } from "./format.js";

/** Uploads that are this much later than the flush interval allows are a problem. */
const TIER_LAG_MS_WARNING = 600_000;

export const groupsOf = status => status.groups ?? [{ ...status, group: 0 }];

function* nodeProblems(status, where, isArriving) {
  const { damage, snapshot, space_held: held, state } = status;
  if (status.role === "blank") yield ["bad", "is blank. Run “loggos init” once all members run"];
  if (status.disk_full) yield ["bad", `has a full disk${where} and rejects appends`];
  if (status.vote_lost) yield ["warn", `cannot vote${where} until the end of its log is repaired`];
  for (const { node } of state.differs) yield ["bad", `differs from node ${node}${where}`];
  for (const { log, first, last } of damage.lost) {
    yield ["bad", `finds no copy of records ${first} to ${last} of ${log}`];
  }
  if (damage.unrepaired_slots) {
    yield ["warn", `is repairing ${integer(damage.unrepaired_slots)} damaged slots${where}`];
  } else if (damage.found) {
    const found = `found damage in ${integer(damage.found)} places${where}`;
    yield ["warn", `${found}. No repair is pending, but check its disk`];
  }
  if (snapshot && !isArriving) {
    const missing = integer(snapshot.missing_slots);
    yield ["warn", `is receiving a snapshot${where}: ${missing} slots left`];
  }
  if (held) yield ["warn", `keeps ${bytes(held.bytes)}${where} that node ${held.by} may need`];
  for (const { id, refused } of status.members) {
    if (refused) yield ["bad", `cannot connect to node ${id}: ${refused}`];
  }
}

/** Describes only one group, because a failing store affects all of them. */
function tierProblem({ groups, flush_ms }) {
  const failed = groups.find(group => group.error);
  if (failed) return `Tiering fails on node ${failed.node}: ${failed.error}`;
  const lagMs = Math.max(0, ...groups.map(group => group.lag_ms));
  return lagMs > flush_ms + TIER_LAG_MS_WARNING
    && `Tiering is ${duration(lagMs / 1000)} behind. Records stay on disk until they are uploaded`;
}

/** Returns `{level, text}` for each problem, with the level "bad" before "warn". */
export function problems(cluster) {
  const groups = groupsOf(cluster);
  // Keyed by text, because every group reports a node that is down.
  const found = new Map();
  for (const { group, leader, nodes, quorum } of groups) {
    const where = groups.length > 1 ? ` in group ${group}` : "";
    if (leader == null) found.set(`There is no leader${where}, so appends fail`, "bad");
    if (quorum.state === "votes-lost") {
      const votes = `Only ${quorum.voting} of ${quorum.members} members can vote${where}`;
      found.set(`${votes}. See “loggos status”`, "bad");
    }
    for (const { node, error, status } of nodes) {
      const isArriving = cluster.placement?.moves.some(of => of.group === group && of.to === node);
      const ofNode = status
        ? nodeProblems(status, where, isArriving)
        : [[quorum.state === "lost" ? "bad" : "warn", `does not respond: ${error}`]];
      for (const [level, text] of ofNode) found.set(`Node ${node} ${text}`, level);
    }
  }
  const ofTier = cluster.tier && tierProblem(cluster.tier);
  if (ofTier) found.set(ofTier, "warn");
  // The other kinds are described above.
  const kinds = ["catalog", "clock_jump", "cut_off", "disk_stalled", "memory_full"];
  // Appends go on despite these.
  const warnings = ["control_group", "move_blocked", "node_silent", "too_few_voters"];
  for (const { kind, node, text } of cluster.dangers ?? []) {
    const level = warnings.includes(kind) ? "warn" : "bad";
    if (level === "warn" || kinds.includes(kind) || (kind === "tier" && !ofTier)) {
      found.set(`${node == null ? "Danger" : `Node ${node}`}: ${text}`, level);
    }
  }
  const all = [...found].map(([text, level]) => ({ level, text }));
  return all.sort((a, b) => a.level.localeCompare(b.level));
}
