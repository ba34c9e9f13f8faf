// Displays records as the rows of a table.

import { element, span, table, tableRow } from "./dom.js";
import { dateTime } from "./format.js";
import { formatSelect, readable, valueView } from "./value.js";

export const RECORD_COLUMNS = { Position: "left", Time: "left", Headers: "text", Value: "value" };
export const TOMBSTONE_HEADER = "loggos-null";

export function headersView(headers) {
  const lines = headers.map(([name, bytes]) => `${name}: ${readable(bytes)}`);
  return lines.length > 0 && element("pre", {}, lines.join("\n"));
}

/** Shows a record's value, or the reason why it has none. */
export function contentView({ headers, value }, formatName, fileName) {
  const isMarked = mark => value.length === 0 && headers.some(([name]) => name === mark);
  if (isMarked("loggos-lost")) return element("strong", {}, "This record is lost.");
  if (isMarked(TOMBSTONE_HEADER)) return span("tag", "Tombstone");
  return valueView(value, formatName, fileName);
}

export class RecordTable {
  element = table(RECORD_COLUMNS, []);
  format = Object.assign(formatSelect(), { onchange: () => this.replace(this.#records) });
  /** The position whose row is highlighted, if any. */
  marked;
  #records = [];

  get oldest() {
    return this.#records.at(-1);
  }

  replace(records) {
    this.#records = [];
    this.element.tBodies[0].replaceChildren();
    this.prepend(records, records.length);
  }

  /** Leaves the existing rows in place, so that selected text stays selected. */
  prepend(records, rowsMax) {
    const body = this.element.tBodies[0];
    this.#records = [...records, ...this.#records].slice(0, rowsMax);
    body.prepend(...records.map(record => this.#row(record)));
    while (body.rows.length > this.#records.length) body.deleteRow(-1);
  }

  /** The cells for `RECORD_COLUMNS`. */
  cells(record, label = String(record.position)) {
    return [
      label, dateTime(record.timestampMs), headersView(record.headers),
      contentView(record, this.format.value, `record-${record.position}`),
    ];
  }

  #row(record) {
    const row = tableRow(RECORD_COLUMNS, this.cells(record));
    if (record.position === this.marked) row.ariaCurrent = "true";
    return row;
  }
}
