// Searches the records of sources from the newest to the oldest, in scans of bounded size.

import { readBackwards } from "./ranges.js";

const SCAN_RECORDS_MAX = 100_000;
const SCAN_BYTES_MAX = 64 * 2 ** 20;
const SCAN_HITS_MAX = 50;
const STEP_RECORDS = 1000;

const decoder = new TextDecoder();

/** Returns a test for records. `kind` is "key" for a whole key, or "text" for any part. */
function matcher(kind, text) {
  const isKey = ([name, value]) => name === "key" && decoder.decode(value) === text;
  const contains = bytes => decoder.decode(bytes).toLowerCase().includes(text.toLowerCase());
  return kind === "key"
    ? ({ headers }) => headers.some(isKey)
    : ({ headers, value }) => contains(value) || headers.some(([, value]) => contains(value));
}

const sizeOf = ({ headers, value }) =>
  headers.reduce((sum, [, value]) => sum + value.length, value.length);

/** The progress of a search. Each scan continues where the previous one stopped or was aborted. */
export class Search {
  /** Each has a `record` and its `range`. */
  hits = [];
  /** The number of records that have been tested. Gaps do not count. */
  searched = 0;
  #matches;
  #findRanges;
  #ranges;

  /** `findRanges(signal)` returns a `source` and its positions `from..to` for each range. */
  constructor(kind, text, findRanges) {
    this.#matches = matcher(kind, text);
    this.#findRanges = findRanges;
  }

  get isComplete() {
    return this.#ranges?.every(({ from, to }) => from >= to) ?? false;
  }

  /** Whether records were left out because an open transaction holds them up. */
  get isHeld() {
    return this.#ranges?.some(range => range.isHeld) ?? false;
  }

  /** Calls `onProgress` after each step. The ranges share the bounds on records and bytes. */
  async scan(signal, onProgress) {
    this.#ranges ??= await this.#findRanges(signal);
    const remaining = this.#ranges.filter(({ from, to }) => from < to);
    const hitsMax = this.hits.length + SCAN_HITS_MAX;
    for (const range of remaining) {
      const { source, from, to } = range;
      let [records, bytes] = [SCAN_RECORDS_MAX, SCAN_BYTES_MAX].map(of => of / remaining.length);
      const step = Math.min(STEP_RECORDS, Math.ceil(records));
      for await (const page of readBackwards(source, from, to, step, signal)) {
        this.#test(range, page, hitsMax);
        onProgress();
        if (this.hits.length === hitsMax) return;
        records -= page.records.length;
        bytes -= page.records.reduce((sum, record) => sum + sizeOf(record), 0);
        if (records <= 0 || bytes <= 0) break;
      }
    }
  }

  #test(range, page, hitsMax) {
    range.isHeld ||= page.isHeld;
    for (const record of page.records) {
      if (this.hits.length === hitsMax) return;
      if (this.#matches(record)) this.hits.push({ record, range });
      this.searched++;
      range.to = record.position;
    }
    range.to = page.from;
  }
}
