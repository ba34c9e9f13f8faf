// Polls the cluster's status, shows it in the header, and publishes it as `status` events.

import { request } from "./api.js";
import { duration } from "./format.js";
import { problems } from "./health.js";
import { poll } from "./tasks.js";
import { currentTier } from "./tier.js";
import { openTransactions } from "./transactions.js";

const STATUS_INTERVAL_MS = 2000;
/** A request to a hung gateway fails only after half a minute, so the header does not wait. */
const AGE_MS_MAX = 5000;
const AGE_INTERVAL_MS = 1000;
const STATES = { good: "● healthy", warn: "▲ degraded", bad: "■ failing" };

const [cluster, state, age] =
  ["#cluster", "#state", "#age"].map(selector => document.querySelector(selector));
/** When the last status arrived. It outlasts a view, so that navigating does not reset the age. */
let updatedAt;

function showState(level, text) {
  state.className = level;
  // Screen readers announce every assignment.
  if (state.textContent !== text) state.textContent = text;
}

export function clearStatus() {
  updatedAt = undefined;
  age.textContent = "";
  showState("", "");
}

function showAge() {
  if (updatedAt == null || Date.now() - updatedAt < AGE_MS_MAX) return;
  age.textContent = `updated ${duration(Math.floor((Date.now() - updatedAt) / 1000))} ago`;
  // The last known problem remains the best guess, but health must be confirmed.
  if (state.className === "good") showState("warn", "▲ out of date");
}

export function watchStatus(signal) {
  const publish = detail => dispatchEvent(new CustomEvent("status", { detail }));
  poll(AGE_INTERVAL_MS, signal, async () => showAge());
  poll(STATUS_INTERVAL_MS, signal, async () => {
    const status = await request("api/v1/cluster/status", { signal });
    status.tier = await currentTier(signal);
    status.transactions = await openTransactions(status, signal);
    const level = problems(status)[0]?.level ?? "good";
    cluster.textContent = status.cluster;
    document.title = [status.cluster, "Loggos"].filter(Boolean).join(" · ");
    updatedAt = Date.now();
    age.textContent = "";
    showState(level, STATES[level]);
    publish({ status });
  }, error => {
    showState("bad", "■ unreachable");
    publish({ error });
  });
}
