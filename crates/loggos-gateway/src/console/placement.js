// The hosts, groups and moves of a cluster with placement.

import { element, hint, span, table } from "./dom.js";
import { MISSING, integer } from "./format.js";

const HOSTS = { Host: "text", Zone: "text", Node: "text", State: "left", Replicas: "", Leads: "" };
const MOVES = { Group: "left", From: "text", To: "text", Reason: "left" };
const GROUPS = { Group: "left", Replicas: "text", Leader: "text", State: "text" };

/** `statuses` has the status of every active group except the control group. */
export function placementSections(placement, statuses) {
  const { control_group: control, nodes, groups, moves, paused } = placement;
  const groupName = group => (group === control ? `${group} (control)` : String(group));
  const nodeName = id => {
    const host = nodes.find(({ node }) => node === id)?.host;
    return host ? `${id} · ${host}` : String(id ?? MISSING);
  };
  const hostRow = ({ host, zone, node, address, state, silent, replicas }) => [
    host,
    zone ?? MISSING,
    `${node} · ${address}`,
    silent ? span("bad", `${state}, silent`) : state,
    integer(replicas),
    integer(statuses.filter(({ leader }) => leader === node).length),
  ];
  const moveRow = ({ group, from, to, reason, cancelled }) => [
    groupName(group),
    nodeName(from),
    nodeName(to),
    reason.replace("_", " ") + (cancelled ? ", cancelled" : ""),
  ];
  const statusOf = group => statuses.find(status => status.group === group);
  const stateOf = (group, stage) =>
    statusOf(group)?.quorum.state ?? (stage === "active" ? MISSING : stage);
  const groupRow = ({ group, stage, nodes: voters, obstacle }) => [
    groupName(group),
    voters.map(nodeName).join(", "),
    nodeName(statusOf(group)?.leader),
    obstacle ? span("warn", obstacle) : stateOf(group, stage),
  ];
  return [
    element("h2", {}, "Hosts"),
    table(HOSTS, nodes.map(hostRow)),
    element("h2", {}, paused ? "Moves (paused)" : "Moves"),
    moves.length ? table(MOVES, moves.map(moveRow)) : hint("No replica is moving."),
    element("h2", {}, "Groups"),
    table(GROUPS, groups.map(groupRow)),
  ];
}
