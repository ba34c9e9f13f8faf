// Kafka's consumer groups: the list, and the partitions and members of one group.

import { div, element, field, figures, heading, table } from "./dom.js";
import { MISSING, integer } from "./format.js";
import { readNamed, readPage } from "./kafka.js";
import { pageOf, pagedList, searchInput } from "./list.js";
import { link, remember } from "./route.js";

const TITLE = "Kafka groups";
const GROUP_COLUMNS = { Group: "text", State: "", Members: "", Partitions: "", Lag: "" };
const PARTITION_COLUMNS =
  { Topic: "text", Partition: "", Committed: "", End: "", Lag: "", Consumer: "text" };
const MEMBER_COLUMNS = { Member: "text", Instance: "text", Client: "text", Host: "" };

const stateOf = group => (group.state.endsWith("Rebalance") ? "Rebalancing" : group.state);

/** Without a committed offset, the consumer may be anywhere among the retained records. */
const backlogOf = of => (of.offset == null ? BigInt(of.end_offset) - BigInt(of.start_offset) : 0n);
const partitionLag = of =>
  (backlogOf(of) ? `up to ${integer(backlogOf(of))}` : integer(of.lag ?? 0));

function groupLag({ lag, partitions }) {
  if (!partitions.length) return "unknown";
  return (partitions.some(backlogOf) ? "up to " : "") + integer(lag);
}

function groupList(route, signal) {
  const prefix = searchInput(route.prefix);
  const list = pagedList({
    filters: [field("Group prefix", prefix)],
    columns: GROUP_COLUMNS,
    empty: "No consumer groups match.",
    async load(after, signal) {
      remember("consumers", { prefix: prefix.value });
      return readPage("groups", { prefix: prefix.value, after }, signal);
    },
    row: group => [
      link(group.name, "consumers", { group: group.name }), stateOf(group),
      integer(group.members.length), integer(group.partitions.length), groupLag(group),
    ],
  }, signal);
  return [heading(TITLE), list.element];
}

function memberTable({ members }) {
  const row = member => [member.id, member.instance_id ?? MISSING, member.client_id, member.host];
  if (!members.length) return [];
  return [element("h2", {}, "Members"), table(MEMBER_COLUMNS, members.map(row))];
}

function groupDetails(name, signal) {
  const [facts, members, topic] = [div(""), div(""), searchInput()];
  const list = pagedList({
    filters: [field("Topic prefix", topic)],
    columns: PARTITION_COLUMNS,
    empty: "No partitions match.",
    async load(start = 0, signal) {
      const group = await readNamed("groups", name, signal);
      if (!group) throw new Error("There is no such consumer group.");
      facts.replaceChildren(figures({
        State: stateOf(group), Lag: groupLag(group), Members: integer(group.members.length),
        Generation: integer(group.generation), Assignor: group.protocol || MISSING,
      }));
      members.replaceChildren(...memberTable(group));
      return pageOf(group.partitions.filter(of => of.topic.startsWith(topic.value)), start);
    },
    row: of => [
      link(of.topic, "topics", { topic: of.topic }), of.partition, integer(of.offset),
      integer(of.end_offset), partitionLag(of), of.member ?? MISSING,
    ],
  }, signal);
  return [heading(link(TITLE, "consumers"), name), facts, list.element, members];
}

export function consumersView(route, signal) {
  return route.group ? groupDetails(route.group, signal) : groupList(route, signal);
}
