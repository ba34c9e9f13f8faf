// The records of a log or a stream, newest first: paging, seeking, searching and the live tail.
//
// Positions are BigInts. A source has these members:
//   describe(signal)                        returns {first, tail, timeline, facts}
//   read({from | sinceMs, limit}, signal)   returns {records, next}. It skips gaps and trimmed
//                                           records, and stops at an open transaction
//   append(record, signal)                  returns the new record's position
//   remember(parameters)                    puts the view's state into the address
//   link(text, parameters)                  links to such an address
//   isReadOnly

import { appendForm } from "./append.js";
import { alertBox, button, div, element, field, figures, form, hint } from "./dom.js";
import { LiveTail } from "./live-tail.js";
import { max, min, readNewest, readOldest } from "./ranges.js";
import { RECORD_COLUMNS, RecordTable } from "./record-table.js";
import { searchPanel } from "./search-panel.js";
import { latestOnly, poll } from "./tasks.js";

const PAGE_RECORDS = 25;
const LIVE_INTERVAL_MS = 500;

const parsePosition = text => (/^\d+$/.test(text) ? BigInt(text) : undefined);
const heldNote = ({ isHeld, to }) =>
  (isHeld ? ` An open transaction holds up the records from position ${to} on.` : "");

function summaryOf({ records, from, isHeld }) {
  if (!records.length) return isHeld ? "" : `There are no records from position ${from} on.`;
  return `Positions ${records.at(-1).position} to ${records[0].position}, newest first.`;
}

/** The ways to choose a page. Each gives a function of the source's bounds and a signal. */
function pagesOf(source) {
  const clamp = (position, { first, tail }) => max(first, min(position, tail));
  const startingAt = from => (bounds, signal) =>
    readOldest(source, clamp(from, bounds), bounds.tail, PAGE_RECORDS, signal);
  const endingAt = to => (bounds, signal) =>
    readNewest(source, bounds.first, clamp(to, bounds), PAGE_RECORDS, signal);
  const oldest = startingAt(0n);
  const newest = (bounds, signal) => endingAt(bounds.tail)(bounds, signal);
  // Only a read can tell that a log begins or ends with a gap.
  const orElse = (load, fallback) => async (bounds, signal) => {
    const page = await load(bounds, signal);
    return page.records.length ? page : fallback(bounds, signal);
  };
  return {
    startingAt, oldest, newest,
    before: to => orElse(endingAt(to), oldest),
    after: from => orElse(startingAt(from), newest),
    since: sinceMs => async (bounds, signal) => {
      const { records, next } = await source.read({ sinceMs, limit: 1 }, signal);
      return startingAt(records[0]?.position ?? next)(bounds, signal);
    },
  };
}

function seekForm(label, properties, seek) {
  const input = element("input", { required: true, ...properties });
  const go = element("button", { ariaLabel: `Go to ${label.toLowerCase()}` }, "Go");
  return form("row", () => seek(input.value), field(label, input), go);
}

/** The `route` may name a search, the record to open `at`, or the position to start `from`. */
export function recordBrowser(source, route, viewSignal) {
  const [alert, facts, message, records] = [alertBox(), div(""), hint(), new RecordTable()];
  const run = latestOnly(viewSignal, alert);
  const pages = pagesOf(source);
  const [older, newer] = [button("Older"), button("Newer")];
  const isLive = () => live.ariaPressed === "true";
  const live = button("Live tail", () => (isLive() ? stopFollowing() : follow()));

  async function describe(signal) {
    const description = await source.describe(signal);
    facts.replaceChildren(figures(description.facts));
    return description;
  }

  function setNeighbours({ from, to, isHeld }, { first, tail }) {
    older.disabled = from <= first;
    older.onclick = () => showPage(pages.before(from));
    newer.disabled = isHeld || to >= tail;
    newer.onclick = () => showPage(pages.after(to));
  }

  /** Replaces the results of a search with the table, in which `at` will be highlighted. */
  function browse(isFollowing, at) {
    search.close();
    live.ariaPressed = String(isFollowing);
    records.element.hidden = false;
    records.marked = at;
  }

  const showPage = (load, at) => run(async signal => {
    browse(false, at);
    const bounds = await describe(signal);
    const page = await load(bounds, signal);
    records.replace(page.records);
    const isMissing = at != null && page.records[0]?.position !== at && !page.isHeld;
    message.textContent = (isMissing ? `There is no record at position ${at}. ` : "")
      + summaryOf(page) + heldNote(page);
    setNeighbours(page, bounds);
    source.remember(at != null ? { at } : { from: load === pages.newest ? null : page.from });
    records.element.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest" });
  });

  const follow = () => run(signal => {
    browse(true);
    source.remember({});
    const tail = new LiveTail(source, records);
    return poll(LIVE_INTERVAL_MS, signal, async () => {
      const bounds = await describe(signal);
      const shown = await tail.update(bounds, signal);
      setNeighbours(shown, bounds);
      alert.textContent = "";
      message.textContent = tail.message + heldNote(shown);
    }, error => (alert.textContent = `${error.message} (retrying)`));
  });

  const stopFollowing = () => run(() => {
    live.ariaPressed = "false";
    newer.disabled = false;
    message.textContent = "Paused.";
  });

  const search = searchPanel({
    async findRanges(signal) {
      const { first, tail } = await source.describe(signal);
      return [{ source, from: first, to: tail }];
    },
    columns: RECORD_COLUMNS,
    cells: ({ record }) =>
      records.cells(record, source.link(String(record.position), { at: record.position })),
    onStart: parameters => run(signal => {
      source.remember(parameters);
      live.ariaPressed = "false";
      older.disabled = newer.disabled = records.element.hidden = true;
      records.replace([]);
      message.textContent = "";
      return describe(signal);
    }),
    end: "Reached the oldest record.",
  }, route, viewSignal);
  records.format.addEventListener("change", search.redraw);

  if (!route.find) {
    const [at, from] = [route.at, route.from].map(parsePosition);
    if (at != null) showPage(pages.before(at + 1n), at);
    else showPage(from != null ? pages.startingAt(from) : pages.newest);
  }
  return div("",
    facts,
    !source.isReadOnly && appendForm(source, () => isLive() || showPage(pages.newest), viewSignal),
    div("row spread",
      seekForm("Position", { pattern: "\\d+", inputMode: "numeric", size: 10 },
        text => showPage(pages.startingAt(BigInt(text)))),
      seekForm("Local time", { type: "datetime-local", step: 1, max: "9999-12-31T23:59" },
        text => showPage(pages.since(Math.max(0, new Date(text).getTime())))),
      div("row",
        button("Oldest", () => showPage(pages.oldest)), older,
        newer, button("Newest", () => showPage(pages.newest))),
      div("row", field("Show as", records.format), live)),
    search.element, alert, message, records.element);
}
