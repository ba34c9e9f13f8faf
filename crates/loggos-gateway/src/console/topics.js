// Kafka's topics: the list, and the partitions, settings and consumers of one topic.

import { div, element, field, figures, heading, hint, table } from "./dom.js";
import { MISSING, bytes, integer } from "./format.js";
import { readNamed, readPage } from "./kafka.js";
import { pageOf, pagedList, searchInput } from "./list.js";
import { link, remember } from "./route.js";
import { topicSearch } from "./topic-search.js";

const TITLE = "Kafka topics";
const TOPIC_COLUMNS = { Topic: "text", Partitions: "", Offsets: "", Size: "", "Highest lag": "" };
const PARTITION_COLUMNS = { Partition: "left", Log: "text", Start: "", End: "", Size: "" };
const SETTING_COLUMNS = { Setting: "text", Value: "text", "Set for": "" };
const LAG_NOTE = "If a group has no committed offset in one of its partitions, the whole partition "
  + "counts as lag.";

function highestLag(topic) {
  const lags = Object.values(topic.lag_by_group).map(BigInt);
  return lags.length ? integer(lags.reduce((a, b) => (a > b ? a : b))) : MISSING;
}

function topicList(route, signal) {
  const prefix = searchInput(route.prefix);
  const list = pagedList({
    filters: [field("Topic prefix", prefix)],
    columns: TOPIC_COLUMNS,
    empty: "No topics match.",
    async load(after, signal) {
      const filter = { prefix: prefix.value.trim() };
      remember("topics", filter);
      return readPage("topics", { ...filter, after }, signal);
    },
    row: topic => [
      link(topic.name, "topics", { topic: topic.name }), integer(topic.partitions.length),
      integer(topic.records), bytes(topic.bytes), highestLag(topic),
    ],
  }, signal);
  return [heading(TITLE), list.element];
}

function section(title, columns, rows, empty) {
  return div("", element("h2", {}, title), rows.length ? table(columns, rows) : hint(empty));
}

function summaryOf(topic) {
  const rows = (settings, scope) => Object.entries(settings).map(setting => [...setting, scope]);
  const settings =
    [...rows(topic.settings, "this topic"), ...rows(topic.inherited_settings, "all topics")];
  const groups = Object.entries(topic.lag_by_group)
    .map(([group, lag]) => [link(group, "consumers", { group }), integer(lag)]);
  return [
    figures({
      Partitions: integer(topic.partitions.length), Offsets: integer(topic.records),
      Size: bytes(topic.bytes), "Highest lag": highestLag(topic),
    }),
    section("Consumer groups", { Group: "text", Lag: "" }, groups, "No group reads this topic."),
    hint(groups.length > 0 && LAG_NOTE),
    section("Settings", SETTING_COLUMNS, settings, "All settings have their default values."),
    element("h2", {}, "Partitions"),
  ];
}

async function readTopic(name, signal) {
  const topic = await readNamed("topics", name, signal);
  if (!topic) throw new Error("There is no such topic.");
  return topic;
}

function topicDetails(route, signal) {
  const [name, summary] = [route.topic, div("")];
  const list = pagedList({
    filters: [],
    columns: PARTITION_COLUMNS,
    empty: "The topic has no partitions.",
    async load(start = 0, signal) {
      const topic = await readTopic(name, signal);
      summary.replaceChildren(...summaryOf(topic));
      return pageOf(topic.partitions, start);
    },
    row: of => [
      of.partition, link(of.log, "logs", { log: of.log }), integer(of.start_offset),
      integer(of.end_offset), bytes(of.bytes),
    ],
  }, signal);
  const search = topicSearch(signal => readTopic(name, signal), route, signal);
  return [heading(link(TITLE, "topics"), name), search, summary, list.element];
}

export function topicsView(route, signal) {
  return route.topic ? topicDetails(route, signal) : topicList(route, signal);
}
