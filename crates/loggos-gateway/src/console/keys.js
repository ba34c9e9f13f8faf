// The key browser.

import { request } from "./api.js";
import { div, element, field, span } from "./dom.js";
import { PAGE_ROWS, pagedList, searchInput } from "./list.js";
import { remember } from "./route.js";
import { bytesOf, formatSelect, readable, valueView } from "./value.js";

const COLUMNS = { Key: "text", Value: "value", Version: "", Created: "", Modified: "", Lease: "" };

function spaceSuggestions(input, signal) {
  const list = element("datalist", { id: "key-spaces" });
  input.setAttribute("list", list.id);
  request("api/v1/consensus/spaces", { signal }).then(
    ({ spaces }) => list.append(...spaces.map(name => new Option(name))),
    // A token may read one key space without being permitted to list them all.
    error => (input.title = `No suggestions: ${error.message}`));
  return list;
}

export function keysView(route, signal) {
  const prefix = searchInput(route.prefix);
  const space = Object.assign(searchInput(route.space), { placeholder: "default", size: 14 });
  const revision = Object.assign(searchInput(route.revision), { placeholder: "newest", size: 8 });
  const [format, shownRevision] = [formatSelect(), span("quiet")];
  const list = pagedList({
    filters: [field("Key prefix", prefix), field("Key space", space), field("Revision", revision)],
    columns: COLUMNS,
    empty: "No keys match.",
    async load(cursor, signal) {
      const filter = { space: space.value, prefix: prefix.value, revision: revision.value };
      remember("keys", filter);
      shownRevision.textContent = "";
      const query = { ...filter, ...cursor, limit: PAGE_ROWS };
      const page = await request("api/v1/consensus/range", { query, signal });
      // Later pages are read at the revision of the first, so that they form one snapshot.
      const at = Number(query.revision) ? query.revision : page.revision;
      shownRevision.textContent = `at revision ${at}`;
      const next = {
        from: page.next, from_base64: page.next_base64, revision: at, if_timeline: page.timeline,
      };
      return { items: page.keys, next: (next.from ?? next.from_base64) && next };
    },
    row: key => [
      element("pre", {}, readable(bytesOf(key, "key"))),
      valueView(bytesOf(key, "value"), format.value, "value"),
      key.version, key.create_revision, key.mod_revision, key.lease,
    ],
  }, signal);
  format.onchange = list.redraw;
  return [
    div("row spread", element("h1", {}, "Keys ", shownRevision), field("Show as", format)),
    list.element,
    spaceSuggestions(space, signal),
  ];
}
