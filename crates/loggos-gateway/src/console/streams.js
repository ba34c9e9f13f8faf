// S2's basins and streams. They are used through S2's API, so its names and scopes apply.

import { request } from "./api.js";
import { field, heading } from "./dom.js";
import { MISSING, dateTime, integer } from "./format.js";
import { PAGE_ROWS, pagedList, searchInput } from "./list.js";
import { recordBrowser } from "./records.js";
import { link, remember } from "./route.js";
import { fromBase64, fromText, readable, toBase64 } from "./value.js";

/** The status of a read that starts at or beyond the tail. */
const UNWRITTEN = 416;

/** Lists the streams of `basin`, or the basins if there is none. */
function nameList({ basin, search: initialSearch }, signal) {
  const [title, kind] = basin ? ["Stream", "streams"] : ["Basin", "basins"];
  const search = searchInput(initialSearch);
  return pagedList({
    filters: [field(`${title} prefix`, search)],
    columns: { [title]: "text", Created: "", State: "" },
    empty: `No ${kind} match.`,
    async load(after, signal) {
      remember("streams", { basin, search: search.value });
      const query = { prefix: search.value, start_after: after, limit: PAGE_ROWS };
      const headers = basin && { "s2-basin": basin };
      const page = await request(`v1/${kind}`, { query, headers, signal });
      return { items: page[kind], next: page.has_more && page[kind].at(-1).name };
    },
    row: ({ name, created_at, deleted_at }) => [
      link(name, "streams", basin ? { basin, stream: name } : { basin: name }),
      dateTime(Date.parse(created_at)),
      deleted_at ? "being deleted" : "active",
    ],
  }, signal).element;
}

/** S2 reports a failed condition without a message. */
function explain(error) {
  const { seq_num_mismatch: tail, fencing_token_mismatch: fence } = error.details ?? {};
  if (tail != null) error.message = `the stream's next position is ${tail}`;
  if (fence != null) error.message = "the stream has a different fencing token";
  throw error;
}

const recordOf = record => ({
  position: BigInt(record.seq_num),
  timestampMs: record.timestamp,
  headers: (record.headers ?? []).map(([name, value]) =>
    [readable(fromBase64(name)) || "(command)", fromBase64(value)]),
  value: fromBase64(record.body ?? ""),
});

function streamSource(basin, stream) {
  const path = `v1/streams/${encodeURIComponent(stream)}/records`;
  const headers = { "s2-basin": basin, "s2-format": "base64" };
  return {
    remember: parameters => remember("streams", { basin, stream, ...parameters }),
    link: (text, parameters) => link(text, "streams", { basin, stream, ...parameters }),

    async describe(signal) {
      const { tail, timeline } = await request(`${path}/tail`, { headers, signal });
      // S2 reveals the trim point only by starting a read there. That record may be tiered, and the
      // newer ones stay readable while the store is down.
      const { records: [oldest] } = await this.read({ from: 0, limit: 1 }, signal).catch(error => {
        if (!["unavailable", "storage"].includes(error.details?.code)) throw error;
        return { records: [{ position: 0n, isUnknown: true }] };
      });
      const next = BigInt(tail.seq_num);
      const first = oldest && oldest.position < next ? oldest.position : next;
      const known = value => (oldest?.isUnknown ? MISSING : integer(value));
      const facts = {
        Records: known(next - first), "First position": known(first),
        "Next position": integer(next), "Last record": next ? dateTime(tail.timestamp) : MISSING,
      };
      return { first, tail: next, timeline, facts };
    },

    async read({ from, sinceMs, limit }, signal) {
      const query = { seq_num: from, timestamp: sinceMs, count: limit };
      const page = await request(path, { query, headers, signal }).catch(error => {
        if (error.status !== UNWRITTEN) throw error;
        return { records: [], tail: error.details.tail };
      });
      const records = page.records.map(recordOf);
      const next = records.length ? records.at(-1).position + 1n : BigInt(page.tail.seq_num);
      return { records, next };
    },

    async append({ value, headers: pairs, ifTail, fence }, signal) {
      const encode = pair => pair.map(text => toBase64(fromText(text)));
      const body = {
        records: [{ body: toBase64(value), headers: pairs.map(encode) }],
        match_seq_num: ifTail ? Number(ifTail) : undefined,
        fencing_token: fence || undefined,
      };
      return (await request(path, { headers, body, signal }).catch(explain)).start.seq_num;
    },
  };
}

export function streamsView(route, signal) {
  const { basin, stream } = route;
  if (!basin) return [heading("S2 streams"), nameList(route, signal)];
  const root = link("S2 streams", "streams");
  if (!stream) return [heading(root, basin), nameList(route, signal)];
  return [
    heading(root, link(basin, "streams", { basin }), stream),
    recordBrowser(streamSource(basin, stream), route, signal),
  ];
}
