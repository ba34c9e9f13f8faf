// The oldest open transaction, for the overview.

import { request } from "./api.js";
import { div, element, figures, hint } from "./dom.js";
import { duration, integer } from "./format.js";
import { groupsOf } from "./health.js";

const LOGS_NAMED_MAX = 5;

/** Returns the open transactions, oldest first. Asks only if some group has had any. */
export async function openTransactions(status, signal) {
  const limits = groupsOf(status).flatMap(group => group.nodes).flatMap(of => of.status?.limits ?? []);
  if (!limits.some(({ name }) => name === "transactional_ids")) return [];
  // The caller's own requests report a cluster that is unreachable.
  const listed = await request("api/v1/transactions", { signal }).catch(() => null);
  signal.throwIfAborted();
  return listed?.transactions ?? [];
}

export function transactionsSection(open) {
  const [{ id, home, age_ms, logs }] = open;
  const names = Object.keys(logs);
  const more = names.length > LOGS_NAMED_MAX ? ", …" : "";
  const held = `, and holds up the readers of ${names.slice(0, LOGS_NAMED_MAX).join(", ")}${more}`;
  return div("", element("h2", {}, "Transactions"),
    hint(`The oldest is ${id}. It waits for a decision in group ${home}${names.length ? held : ""}.`),
    figures({ Open: integer(open.length), "Oldest for": duration(Number(age_ms) / 1000) }));
}
