// The entry point: shows the view that the address selects.

import { token } from "./api.js";
import { consumersView } from "./consumers.js";
import { keysView } from "./keys.js";
import { logsView } from "./logs.js";
import { overviewView } from "./overview.js";
import { currentRoute } from "./route.js";
import { signInForm } from "./sign-in.js";
import { clearStatus, watchStatus } from "./status.js";
import { streamsView } from "./streams.js";
import { topicsView } from "./topics.js";

/** A view takes the route and a signal that aborts when the user leaves, and returns elements. */
const VIEWS = {
  overview: overviewView, logs: logsView, streams: streamsView, keys: keysView,
  topics: topicsView, consumers: consumersView,
};

const [main, signOut] = ["main", "#sign-out"].map(selector => document.querySelector(selector));
let currentView = new AbortController();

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
  clearStatus();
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
