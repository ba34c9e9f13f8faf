// The list of logs, and a log as a source of records.

import { request } from "./api.js";
import { field, heading, hint, select } from "./dom.js";
import { MISSING, bytes, dateTime, duration, integer } from "./format.js";
import { PAGE_ROWS, pagedList, searchInput } from "./list.js";
import { recordBrowser } from "./records.js";
import { link, remember } from "./route.js";
import { currentTier } from "./tier.js";
import { bytesOf, toBase64 } from "./value.js";

const S2_PREFIX = "s2/";
/** Logs with these prefixes store the data of the other views, or of Loggos itself. */
const INTERNAL_PREFIXES = ["kafka/", "kv/", "loggos/", S2_PREFIX];

const columnsOf = hasTier => ({
  Log: "text", Positions: "", First: "", Next: "", Size: "",
  ...(hasTier && { Local: "", Tiered: "" }), Fence: "", Retention: "text",
});
const tierSizes = ({ tier }) => ({
  Local: tier ? bytes(tier.local_bytes) : MISSING,
  Tiered: tier ? bytes(tier.tiered_bytes) : MISSING,
});
const cleaning = ({ uncleaned_share, last_cleaning_ms }) => ({
  Uncleaned: `${Math.round(uncleaned_share * 100)}%`,
  "Last cleaning": last_cleaning_ms ? dateTime(last_cleaning_ms) : MISSING,
});
/** The value of the parameter `tier`, which is left out if the cluster has none. */
const tierParameter = async signal => (await currentTier(signal)) && true;
/** Not all of them need have a record, because compaction and aborted transactions leave gaps. */
const positionCount = log => integer(BigInt(log.tail) - BigInt(log.first));

function retention({ retention: { age_s, bytes: size, records } }) {
  const limits = [
    age_s && duration(age_s), size && bytes(size), records && `${integer(records)} records`,
  ];
  return limits.filter(Boolean).join(", ") || "unlimited";
}

/** Fills a page, which can take many requests: each one examines a bounded number of names. */
async function findLogs({ search, match, internal, tier }, after, signal, report) {
  const hidden = INTERNAL_PREFIXES.filter(prefix => !internal && !search.startsWith(prefix));
  const hiddenBy = name => hidden.find(prefix => name?.startsWith(prefix));
  const found = [];
  do {
    // The additional log shows whether there is a next page.
    const query = { [match]: search, after, limit: PAGE_ROWS + 1, level: "local", tier };
    const page = await request("api/v1/logs", { query, signal });
    found.push(...page.logs.filter(log => !hiddenBy(log.name)));
    // No character of a name sorts after the tilde.
    after = hiddenBy(page.next_after)?.concat("~") ?? page.next_after;
    if (after) report(`Searching… ${found.length} found up to ${after}`);
  } while (after && found.length <= PAGE_ROWS);
  const items = found.slice(0, PAGE_ROWS);
  return { items, next: found.length > PAGE_ROWS && items.at(-1).name };
}

function logList(route, signal) {
  const search = searchInput(route.search);
  const match = select({ prefix: "Starts with", contains: "Contains" }, route.match);
  const internal = select({ "": "Hide", show: "Show" }, route.internal);
  let tier;
  const list = pagedList({
    filters: [field("Log name", search), field("Match", match), field("Internal logs", internal)],
    empty: "No logs match.",
    async load(after, signal, report) {
      const filter = { search: search.value.trim(), match: match.value, internal: internal.value };
      remember("logs", filter.search ? filter : { internal: filter.internal });
      tier = await tierParameter(signal);
      const page = await findLogs({ ...filter, tier }, after, signal, report);
      return { ...page, columns: columnsOf(tier) };
    },
    row: log => [
      link(log.name, "logs", { log: log.name }),
      positionCount(log), integer(log.first), integer(log.tail), bytes(log.bytes),
      ...(tier ? Object.values(tierSizes(log)) : []), log.fence, retention(log),
    ],
  }, signal);
  return [heading("Logs"), list.element];
}

const recordOf = record => ({
  position: BigInt(record.position),
  timestampMs: record.timestamp_ms,
  headers: (record.headers ?? []).map(header => [header.name, bytesOf(header, "value")]),
  value: record.lost ? new Uint8Array() : bytesOf(record, "value"),
});

export function logSource(name) {
  const path = `api/v1/logs/${encodeURIComponent(name)}`;
  return {
    remember: parameters => remember("logs", { log: name, ...parameters }),
    link: (text, parameters) => link(text, "logs", { log: name, ...parameters }),
    isReadOnly: name.startsWith(S2_PREFIX),

    async describe(signal) {
      const log = await request(path, { query: { tier: await tierParameter(signal) }, signal });
      const facts = {
        Positions: positionCount(log),
        "First position": integer(log.first), "Next position": integer(log.tail),
        ...(log.tier ? tierSizes(log) : { Size: bytes(log.bytes) }), Retention: retention(log),
        ...(log.compaction && cleaning(log.compaction)),
      };
      return { first: BigInt(log.first), tail: BigInt(log.tail), timeline: log.timeline, facts };
    },

    async read({ from, sinceMs, limit }, signal) {
      // Behind an open transaction, a long poll returns no records. Any other read would block.
      const query = { from, since_ms: sinceMs, limit, wait_ms: 1, encoding: "base64" };
      try {
        const { records, next } = await request(`${path}/records`, { query, signal });
        return { records: records.map(recordOf), next: BigInt(next) };
      } catch (error) {
        if (error.details?.code !== "trimmed") throw error;
        return this.read({ from: error.details.first, limit }, signal);
      }
    },

    async append({ value, headers, ifTail, fence }, signal) {
      const record = {
        value_base64: toBase64(value),
        headers: headers.map(([name, value]) => ({ name, value })),
      };
      const options = { query: { if_tail: ifTail, fence }, body: { records: [record] }, signal };
      return (await request(`${path}/records`, options)).first;
    },
  };
}

export function logsView(route, signal) {
  if (!route.log) return logList(route, signal);
  const source = logSource(route.log);
  return [
    heading(link("Logs", "logs"), route.log),
    hint(source.isReadOnly && "This log belongs to the S2 API, so it is read-only here."),
    recordBrowser(source, route, signal),
  ];
}
