// Searches all partitions of a topic. They share the bounds of one scan.

import { alertBox, button, div, hint, table } from "./dom.js";
import { dateTime, integer } from "./format.js";
import { logSource } from "./logs.js";
import { searchForm } from "./records.js";
import { link } from "./route.js";
import { MATCHES_MAX, scan } from "./search.js";
import { latestOnly } from "./tasks.js";
import { formatSelect, valueView } from "./value.js";

const COLUMNS = { "In partition": "left", Offset: "left", Time: "left", Record: "value" };

/** The offsets of a partition that have yet to be searched. */
const rangeOf = ({ partition, log, start_offset, end_offset }) =>
  ({ partition, log, first: BigInt(start_offset), before: BigInt(end_offset) });

const rowOf = ({ partition, log }, { position, timestampMs, value }) => [
  partition, link(String(position), "logs", { log, from: position }), dateTime(timestampMs),
  valueView(value, formatSelect().value, `record-${partition}-${position}`),
];

/** `readTopic(signal)` returns the topic with its current offsets. */
export function topicSearch(readTopic, viewSignal) {
  const [alert, message, results] = [alertBox(), hint(), div("")];
  const [cancel, searchMore] = [button("Cancel"), button("Search more")];
  const run = latestOnly(viewSignal, alert);
  cancel.hidden = searchMore.hidden = true;

  const search = (matches, ranges) => run(async signal => {
    ranges ??= (await readTopic(signal)).partitions.map(rangeOf);
    const remaining = () => ranges.filter(range => range.before > range.first);
    let [rows, searched] = [[], 0n];
    const report = (state, isRunning) => {
      message.textContent = `${state} Found ${rows.length} in ${integer(searched)} records.`;
      [cancel.hidden, searchMore.hidden] = [!isRunning, isRunning || !remaining().length];
    };
    searchMore.onclick = () => search(matches, ranges);
    cancel.onclick = () => run(() => report("Cancelled."));
    results.replaceChildren();
    report("Searching…", true);
    try {
      const shares = remaining().length;
      for (const range of remaining()) {
        const earlier = rows.length;
        if (earlier >= MATCHES_MAX) break;
        const source = logSource(range.log);
        for await (const step of scan(source, matches, range.first, range.before, signal, shares)) {
          const added = step.found.slice(rows.length - earlier);
          rows = [...rows, ...added.map(record => rowOf(range, record))];
          if (added.length) results.replaceChildren(table(COLUMNS, rows));
          searched += range.before - step.from;
          range.before = step.from;
          report("Searching…", true);
        }
      }
    } finally {
      if (!signal.aborted) report(remaining().length ? "Paused." : "Searched all partitions.");
    }
  });
  return div("", searchForm(search, cancel, searchMore), alert, message, results);
}
