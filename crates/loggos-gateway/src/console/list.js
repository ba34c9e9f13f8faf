// A searchable table that holds one page of a list of any length.

import { alertBox, button, div, element, form, hint, table } from "./dom.js";
import { latestOnly } from "./tasks.js";

export const PAGE_ROWS = 50;
const TYPING_PAUSE_MS = 200;

export const searchInput = (value = "") => element("input", { type: "search", value });

/** The page of an array that begins at the index `start`, for `pagedList`. */
export function pageOf(all, start) {
  const end = start + PAGE_ROWS;
  return { items: all.slice(start, end), next: end < all.length && end };
}

/**
 * `load(cursor, signal, report)` returns the `items` of a page and the cursor of the `next` one, if
 * any. It may `report` its progress as text. `row` returns an item's cells. A change to any of the
 * `filters` returns to the first page, whose cursor is undefined. A page may have its own
 * `columns`.
 */
export function pagedList({ filters, columns, load, row, empty }, viewSignal) {
  const [alert, content, progress] = [alertBox(), div(""), hint()];
  const run = latestOnly(viewSignal, alert);
  const [previous, next] = [button("Previous"), button("Next")];
  const report = text => (progress.textContent = text);
  let items = [];
  let typing;

  function redraw() {
    content.replaceChildren(items.length ? table(columns, items.map(row)) : hint(empty));
  }

  /** `cursors` has one entry for each page after the first, up to the page to show. */
  const show = cursors => run(async signal => {
    signal.throwIfAborted();
    clearTimeout(typing);
    previous.disabled = next.disabled = true;
    content.replaceChildren();
    report("Loading…");
    const page = await load(cursors.at(-1), signal, report)
      .finally(() => signal.aborted || report(""));
    items = page.items;
    columns = page.columns ?? columns;
    redraw();
    if (cursors.length || page.next) report(`Page ${cursors.length + 1}`);
    previous.disabled = !cursors.length;
    previous.onclick = () => show(cursors.slice(0, -1)).then(() => previous.focus());
    next.disabled = !page.next;
    next.onclick = () => show([...cursors, page.next]).then(() => next.focus());
  });

  const search = form("row grow", () => show([]),
    ...filters, div("row", element("button", {}, "Refresh"), previous, next));
  search.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(() => show([]), TYPING_PAUSE_MS);
  };
  show([]);
  return { element: div("", search, alert, content, progress), redraw };
}
