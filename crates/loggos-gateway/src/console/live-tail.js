// Keeps a table filled with the newest records of a source.
//
// Polling bounds the traffic. A subscription would send every record of a busy log, which is far
// more than a browser can display.

import { integer } from "./format.js";
import { max, readNewest, readOldest } from "./ranges.js";

const LIVE_RECORDS = 50;

export class LiveTail {
  #source;
  #table;
  #timeline;
  /** The first position that has been neither shown nor skipped. */
  #next;
  #skipped = 0n;
  #wasReplaced = false;

  constructor(source, table) {
    this.#source = source;
    this.#table = table;
  }

  get message() {
    return "Following new records."
      + (this.#wasReplaced ? " Started over, because the log was restored or created again." : "")
      + (this.#skipped ? ` Skipped ${integer(this.#skipped)} positions to keep up.` : "");
  }

  /** Adds the new records to the table, and returns the range that the table now covers. */
  async update(bounds, signal) {
    const continues = this.#next != null && this.#timeline === bounds.timeline;
    const page = await (continues ? this.#continue(bounds, signal) : this.#start(bounds, signal));
    this.#next = page.to;
    return { ...page, from: this.#table.oldest?.position ?? bounds.first };
  }

  async #start({ first, tail, timeline }, signal) {
    const page = await readNewest(this.#source, first, tail, LIVE_RECORDS, signal);
    this.#table.replace(page.records);
    [this.#timeline, this.#skipped, this.#wasReplaced] = [timeline, 0n, this.#next != null];
    return page;
  }

  async #continue({ first, tail }, signal) {
    const from = max(first, this.#next);
    // A gap before the first new record is passed, and does not count as skipped.
    let page = await readOldest(this.#source, from, tail, 1, signal);
    const [oldest] = page.records;
    if (oldest) {
      page = await readNewest(this.#source, oldest.position, tail, LIVE_RECORDS, signal);
      this.#table.prepend(page.records, LIVE_RECORDS);
      this.#skipped += page.from - oldest.position;
    }
    // These positions were trimmed before they could be read.
    this.#skipped += from - this.#next;
    return page;
  }
}
