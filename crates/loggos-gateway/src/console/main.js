// The entry point: shows the view that the address selects, and keeps the header up to date.

import { request, token } from "./api.js";
import { consumersView } from "./consumers.js";
import { problems } from "./health.js";
import { keysView } from "./keys.js";
import { logsView } from "./logs.js";
import { overviewView } from "./overview.js";
import { currentRoute } from "./route.js";
import { signInForm } from "./sign-in.js";
import { streamsView } from "./streams.js";
import { poll } from "./tasks.js";
import { currentTier } from "./tier.js";
import { openTransactions } from "./transactions.js";
import { topicsView } from "./topics.js";

const STATUS_INTERVAL_MS = 2000;
/** A view takes the route and a signal that aborts when the user leaves, and returns elements. */
const VIEWS = {
  overview: overviewView, logs: logsView, streams: streamsView, keys: keysView,
  topics: topicsView, consumers: consumersView,
};
const STATES = { good: "● healthy", warn: "▲ degraded", bad: "■ failing" };

const [main, cluster, state, signOut] =
  ["main", "#cluster", "#state", "#sign-out"].map(selector => document.querySelector(selector));
let currentView = new AbortController();

function showState(level, text) {
  state.className = level;
  // Screen readers announce every assignment.
  if (state.textContent !== text) state.textContent = text;
}

function watchStatus(signal) {
  const publish = detail => dispatchEvent(new CustomEvent("status", { detail }));
  poll(STATUS_INTERVAL_MS, signal, async () => {
    const status = await request("api/v1/cluster/status", { signal });
    status.tier = await currentTier(signal);
    status.transactions = await openTransactions(status, signal);
    const level = problems(status)[0]?.level ?? "good";
    cluster.textContent = status.cluster;
    document.title = [status.cluster, "Loggos"].filter(Boolean).join(" · ");
    showState(level, STATES[level]);
    publish({ status });
  }, error => {
    showState("bad", "■ unreachable");
    publish({ error });
  });
}

function showView() {
  currentView.abort();
  currentView = new AbortController();
  const route = currentRoute();
  const section = Object.keys(VIEWS).find(name => name in route)
    ?? (route.log ? "logs" : "overview");
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === `#${section}` ? "page" : null;
  }
  signOut.hidden = !token.get();
  main.replaceChildren(...VIEWS[section](route, currentView.signal));
  watchStatus(currentView.signal);
}

addEventListener("unauthenticated", () => {
  currentView.abort();
  main.replaceChildren(signInForm(Boolean(token.get()), secret => {
    token.set(secret);
    showView();
  }));
  token.clear();
  signOut.hidden = true;
  showState("", "");
  main.querySelector("input").focus();
});
addEventListener("hashchange", () => {
  showView();
  main.focus({ preventScroll: true });
});
signOut.onclick = () => {
  token.clear();
  location.reload();
};
showView();
