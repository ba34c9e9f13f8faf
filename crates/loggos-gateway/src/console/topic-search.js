// Searches all partitions of a topic.

import { element } from "./dom.js";
import { dateTime } from "./format.js";
import { logSource } from "./logs.js";
import { TOMBSTONE_HEADER, contentView, headersView } from "./record-table.js";
import { remember } from "./route.js";
import { searchPanel } from "./search-panel.js";
import { readable } from "./value.js";

const COLUMNS = {
  "In partition": "left", Offset: "left", Time: "left", Key: "text", Headers: "text",
  Record: "value",
};

const rangeOf = ({ partition, log, start_offset, end_offset }) =>
  ({ partition, source: logSource(log), from: BigInt(start_offset), to: BigInt(end_offset) });

function cells({ record, range: { partition, source } }) {
  const { position, timestampMs, headers } = record;
  const key = headers.find(([name]) => name === "key");
  return [
    partition, source.link(String(position), { at: position }), dateTime(timestampMs),
    key && element("pre", {}, readable(key[1])),
    headersView(headers.filter(header => header !== key && header[0] !== TOMBSTONE_HEADER)),
    contentView(record, "text", `record-${partition}-${position}`),
  ];
}

/** `readTopic(signal)` returns the topic with its current offsets. */
export function topicSearch(readTopic, route, viewSignal) {
  return searchPanel({
    findRanges: async signal => (await readTopic(signal)).partitions.map(rangeOf),
    columns: COLUMNS,
    cells,
    onStart: parameters => remember("topics", { topic: route.topic, ...parameters }),
    end: "Searched all partitions.",
  }, route, viewSignal).element;
}
