// The records of a log or a stream, newest first: paging, seeking, searching and the live tail.
//
// Positions are BigInts. A source has these members:
//   describe(signal)                        returns {first, tail, timeline, facts}
//   read({from | sinceMs, limit}, signal)   returns records, and skips trimmed ones
//   append(record, signal)                  returns the new record's position
//   remember(from)                          puts a position into the address
//   isReadOnly

import { appendForm } from "./append.js";
import {
  alertBox, button, div, element, field, figures, form, hint, select, table, tableRow,
} from "./dom.js";
import { dateTime, integer } from "./format.js";
import { matcher, scan } from "./search.js";
import { latestOnly, poll } from "./tasks.js";
import { formatSelect, readable, valueView } from "./value.js";

const PAGE_RECORDS = 25n;
const LIVE_RECORDS = 50n;
const LIVE_INTERVAL_MS = 500;
const COLUMNS = { Position: "left", Time: "left", Headers: "text", Value: "value" };

const max = (a, b) => (a > b ? a : b);
const min = (a, b) => (a < b ? a : b);

/** Reads `from..to`, newest first. Large records take several requests. */
async function readRange(source, from, to, signal) {
  const records = [];
  while (from < to) {
    const batch = await source.read({ from, limit: to - from }, signal);
    if (!batch.length) break;
    records.push(...batch.filter(record => record.position < to));
    from = batch.at(-1).position + 1n;
  }
  return records.reverse();
}

class RecordTable {
  element = table(COLUMNS, []);
  format = Object.assign(formatSelect(), { onchange: () => this.replace(this.#records) });
  #records = [];

  replace(records) {
    this.#records = [];
    this.element.tBodies[0].replaceChildren();
    this.prepend(records);
  }

  /** Leaves the existing rows in place, so that selected text stays selected. */
  prepend(records) {
    const body = this.element.tBodies[0];
    this.#records = [...records, ...this.#records].slice(0, Number(LIVE_RECORDS));
    body.prepend(...records.map(record => this.#row(record)));
    while (body.rows.length > this.#records.length) body.deleteRow(-1);
  }

  #row({ position, timestampMs, headers, value }) {
    const lines = headers.map(([name, bytes]) => `${name}: ${readable(bytes)}`);
    const isLost = value.length === 0 && headers.some(([name]) => name === "loggos-lost");
    return tableRow(COLUMNS, [
      String(position),
      dateTime(timestampMs),
      lines.length > 0 && element("pre", {}, lines.join("\n")),
      isLost
        ? element("strong", {}, "This record is lost.")
        : valueView(value, this.format.value, `record-${position}`),
    ]);
  }
}

function seekForm(label, properties, seek) {
  const input = element("input", { required: true, ...properties });
  const go = element("button", { ariaLabel: `Go to ${label.toLowerCase()}` }, "Go");
  return form("row", () => seek(input.value), field(label, input), go);
}

export function searchForm(search, ...buttons) {
  const text = element("input", { type: "search", required: true });
  const kind = select({ text: "Contains text", key: "Has key" });
  return form("row grow", () => search(matcher(kind.value, text.value)),
    field("Search records", text), field("Match", kind),
    div("row", element("button", {}, "Search"), ...buttons));
}

export function recordBrowser(source, initialPosition, viewSignal) {
  const [alert, facts, message, records] = [alertBox(), div(""), hint(), new RecordTable()];
  const [cancel, searchOlder] = [button("Cancel"), button("Search older")];
  const runLatest = latestOnly(viewSignal, alert);
  const run = task => {
    cancel.hidden = searchOlder.hidden = true;
    return runLatest(task);
  };
  const [older, newer] = [button("Older"), button("Newer")];
  const isLive = () => live.ariaPressed === "true";
  const live = button("Live tail", () => (isLive() ? stopFollowing() : follow()));

  async function describe(signal) {
    const description = await source.describe(signal);
    facts.replaceChildren(figures(description.facts));
    return description;
  }

  function setNeighbours(from, to, { first, tail }) {
    older.disabled = from <= first;
    older.onclick = () => showPage(() => from - PAGE_RECORDS);
    newer.disabled = to >= tail;
    newer.onclick = () => showPage(() => to);
  }

  /** `locate(bounds, signal)` returns the page's first position. The default is the newest page. */
  const showPage = locate => run(async signal => {
    live.ariaPressed = "false";
    const bounds = await describe(signal);
    const wanted = locate ? await locate(bounds, signal) : bounds.tail - PAGE_RECORDS;
    const from = max(bounds.first, min(wanted, bounds.tail));
    let to = min(from + PAGE_RECORDS, bounds.tail);
    let page = await readRange(source, from, to, signal);
    if (page.length < to - from) {
      // The log has gaps, so a full page covers more positions.
      page = (await source.read({ from, limit: PAGE_RECORDS }, signal)).reverse();
      to = page.length ? page[0].position + 1n : to;
    }
    records.replace(page);
    message.textContent = from < to
      ? `Positions ${from} to ${to - 1n}, newest first.`
      : `There are no records from position ${from} on.`;
    setNeighbours(from, to, bounds);
    source.remember(locate && from);
  });

  const seekTime = text => showPage(async ({ tail }, signal) => {
    const sinceMs = Math.max(0, new Date(text).getTime());
    const [found] = await source.read({ sinceMs, limit: 1 }, signal);
    return found?.position ?? tail;
  });

  const search = (matches, before) => run(async signal => {
    live.ariaPressed = "false";
    older.disabled = newer.disabled = true;
    const { first, tail } = await describe(signal);
    before ??= tail;
    let [from, count] = [before, 0];
    const report = state => (message.textContent = `${state} Found ${count} in the `
      + `${integer(before - from)} records before position ${before}.`);
    const finish = state => {
      report(state);
      [cancel.hidden, searchOlder.hidden] = [true, from <= first];
    };
    searchOlder.onclick = () => search(matches, from);
    cancel.onclick = () => run(() => finish("Cancelled."));
    cancel.hidden = false;
    records.replace([]);
    report("Searching…");
    try {
      for await (const step of scan(source, matches, first, before, signal)) {
        if (step.found.length > count) records.replace(step.found);
        [from, count] = [step.from, step.found.length];
        report("Searching…");
      }
    } finally {
      if (!signal.aborted) finish(from > first ? "Paused." : "Reached the oldest record.");
    }
  });

  // Polling bounds the traffic. A subscription would send every record of a busy log, which is far
  // more than a browser can display.
  const follow = () => run(signal => {
    live.ariaPressed = "true";
    source.remember(null);
    let [next, skipped, timeline, wasReplaced] = [null, 0n, null, false];
    return poll(LIVE_INTERVAL_MS, signal, async () => {
      const bounds = await describe(signal);
      const oldest = max(bounds.first, bounds.tail - LIVE_RECORDS);
      if (timeline && timeline !== bounds.timeline) [next, skipped, wasReplaced] = [null, 0n, true];
      timeline = bounds.timeline;
      const continues = next != null && oldest <= next;
      const batch = await readRange(source, continues ? next : oldest, bounds.tail, signal);
      if (continues) records.prepend(batch);
      else records.replace(batch);
      // This includes records that were trimmed during the read.
      if (next != null) skipped += bounds.tail - next - BigInt(batch.length);
      next = bounds.tail;
      setNeighbours(oldest, next, bounds);
      alert.textContent = "";
      message.textContent = "Following new records."
        + (wasReplaced ? " Started over, because the log was restored or created again." : "")
        + (skipped ? ` Skipped ${integer(skipped)} to keep up.` : "");
    }, error => (alert.textContent = `${error.message} (retrying)`));
  });

  const stopFollowing = () => run(() => {
    live.ariaPressed = "false";
    newer.disabled = false;
    message.textContent = "Paused.";
  });

  showPage(/^\d+$/.test(initialPosition) ? () => BigInt(initialPosition) : null);
  return div("",
    facts,
    !source.isReadOnly && appendForm(source, () => isLive() || showPage(), viewSignal),
    div("row spread",
      seekForm("Position", { pattern: "\\d+", inputMode: "numeric", size: 10 },
        text => showPage(() => BigInt(text))),
      seekForm("Local time", { type: "datetime-local", step: 1, max: "9999-12-31T23:59" },
        seekTime),
      div("row",
        button("Oldest", () => showPage(({ first }) => first)), older,
        newer, button("Newest", () => showPage())),
      div("row", field("Show as", records.format), live)),
    searchForm(search, cancel, searchOlder),
    alert, message, records.element);
}
