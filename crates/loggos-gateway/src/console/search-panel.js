// The form and the results of a search for records.

import {
  alertBox, button, div, element, field, form, hint, select, table, tableRow,
} from "./dom.js";
import { integer } from "./format.js";
import { Search } from "./search.js";
import { latestOnly } from "./tasks.js";

const HELD = " An open transaction holds up newer records, which were not searched.";

/** The latest `search`, its address `hash`, and the index of the hit that was `opened`. */
let kept;
// The next token may not be permitted to read these records.
addEventListener("unauthenticated", () => (kept = undefined));

/**
 * Starts the search that the `route` names, or shows its results again after Back.
 *
 * `findRanges` is for `Search`, and `cells(hit)` returns a row of `columns`. `onStart(parameters)`
 * must put the parameters into the address. `end` is the message for a complete search.
 */
export function searchPanel({ findRanges, columns, cells, onStart, end }, route, viewSignal) {
  const text = element("input", { type: "search", required: true, value: route.find ?? "" });
  const kind = select({ text: "Contains text", key: "Has key" }, route.match);
  const [alert, message, results] = [alertBox(), hint(), table(columns, [])];
  const run = latestOnly(viewSignal, alert);
  const cancel = button("Cancel", () => run(() => show("Cancelled.")));
  const more = button("Search more", scan);
  const [body] = results.tBodies;
  let search;

  function show(state, isRunning = false) {
    const { hits, searched, isComplete, isHeld } = search;
    body.append(...hits.slice(body.rows.length).map(hit => tableRow(columns, cells(hit))));
    message.textContent = `${isComplete ? end : state} Found ${integer(hits.length)} in `
      + `${integer(searched)} records.${isHeld ? HELD : ""}`;
    results.hidden = !hits.length;
    [cancel.hidden, more.hidden] = [!isRunning, isRunning || isComplete];
  }

  function scan() {
    run(async signal => {
      const showProgress = () => show("Searching…", true);
      showProgress();
      await search.scan(signal, showProgress).finally(() => signal.aborted || show("Paused."));
    });
  }

  function close() {
    run(() => {
      search = undefined;
      body.replaceChildren();
      message.textContent = "";
      results.hidden = cancel.hidden = more.hidden = true;
    });
  }

  function start(previous) {
    close();
    onStart({ find: text.value, match: kind.value });
    kept = previous?.hash === location.hash
      ? previous
      : { hash: location.hash, search: new Search(kind.value, text.value, findRanges) };
    search = kept.search;
    if (kept !== previous) return scan();
    show("Paused.");
    // The panel is not in the page yet.
    requestAnimationFrame(() => body.rows[previous.opened]?.querySelector("a").focus());
  }

  function redraw() {
    body.replaceChildren(...(search?.hits ?? []).map(hit => tableRow(columns, cells(hit))));
  }

  body.onclick = event => (kept.opened = event.target.closest("a")?.closest("tr").sectionRowIndex);
  if (route.find) start(kept);
  else close();
  const controls = form("row grow", () => start(),
    field("Search records", text), field("Match", kind),
    div("row", element("button", {}, "Search"), cancel, more));
  return { element: div("", controls, alert, message, results), close, redraw };
}
