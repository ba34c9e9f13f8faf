// Chromium's EventSource, on a page of another origin. A proxy cuts its connections, and finally
// sends it to a cluster that was restored from a backup.
import assert from "node:assert/strict";
import http from "node:http";
import net from "node:net";
import { once } from "node:events";
import { after, test } from "node:test";
import { chromium } from "playwright-core";

const [executablePath, origin, original, restored, ...quorum] = process.argv.slice(2);
const PATHS = ["logs/default/follow?from=tail", "consensus/watch?key=k"];
const CLOSED = 2;

const sockets = [];
let gateway = original;
const proxy = net.createServer(client => {
  if (!gateway) return client.destroy();
  const [host, port] = gateway.split(":");
  const server = net.connect(port, host);
  client.on("error", () => server.destroy()).pipe(server);
  server.on("error", () => client.destroy()).pipe(client);
  sockets.push(client, server);
}).listen(0, "127.0.0.1").unref();
await once(proxy, "listening");
const api = `http://127.0.0.1:${proxy.address().port}/api/v1`;

function switchTo(address) {
  gateway = address;
  for (const socket of sockets.splice(0)) socket.destroy();
}

async function post(address, path, body) {
  const response = await fetch(`http://${address}/api/v1/${path}`, {
    method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body),
  });
  assert(response.ok, await response.text());
}

async function write(address, value) {
  await post(address, "logs/default/records", { records: [{ value }] });
  await post(address, "consensus/propose", { key: "k", value });
}

const site = new URL(origin);
http.createServer((_, reply) => reply.end("<!doctype html>")).listen(site.port, site.hostname).unref();
const browser = await chromium.launch({ executablePath });
after(() => browser.close());

/** Opens an EventSource in a new page, and records its events. */
async function subscribe(path) {
  const page = await browser.newPage();
  page.setDefaultTimeout(60_000);
  await page.goto(origin);
  const state = await page.evaluateHandle(url => {
    const state = { source: new globalThis.EventSource(url), opened: 0, events: [] };
    state.source.onopen = () => state.opened++;
    state.source.onmessage = ({ lastEventId, data }) =>
      state.events.push(`${lastEventId} ${[JSON.parse(data)].flat()[0].value}`);
    return state;
  }, `${api}/${path}`);
  const until = (condition, value) => page.waitForFunction(condition, [state, value], { polling: 50 });
  return {
    page,
    opened: count => until(([state, count]) => state.opened >= count, count),
    closed: () => until(([state, closed]) => state.source.readyState === closed, CLOSED),
    async received(...events) {
      await until(([state, count]) => state.events.length >= count, events.length);
      assert.deepEqual(await state.evaluate(state => state.events), events);
    },
  };
}

const [log, keys] = await Promise.all(PATHS.map(subscribe));

test("resumes after losing its connection before the first event", async () => {
  await Promise.all([log.opened(1), keys.opened(1)]);
  switchTo(null);
  await write(original, "a");
  switchTo(original);
  await Promise.all([log.received("0 a"), keys.received("2 a")]);
});

test("starts and reconnects without a quorum", async () => {
  await post(original, "logs", { name: "new" });
  quorum.forEach(node => process.kill(node, "SIGSTOP"));
  let late;
  try {
    switchTo(original);
    late = await subscribe("logs/new/follow");
    await Promise.all([log.opened(3), keys.opened(3), late.opened(1)]);
  } finally {
    quorum.forEach(node => process.kill(node, "SIGCONT"));
  }
  await write(original, "b");
  await post(original, "logs/new/records", { records: [{ value: "c" }] });
  await Promise.all([log.received("0 a", "1 b"), keys.received("2 a", "3 b"), late.received("0 c")]);
});

test("closes instead of resuming in a restored cluster", async () => {
  for (const value of ["x", "y", "z"]) await write(restored, value);
  const responses = Promise.all([log, keys].map(({ page }) => page.waitForResponse(/api/)));
  switchTo(restored);
  assert.deepEqual((await responses).map(response => response.status()), [410, 410]);
  await Promise.all([log.closed(), keys.closed()]);
  await Promise.all([log.received("0 a", "1 b"), keys.received("2 a", "3 b")]);
});

test("the page can read the headers that it needs for polling", async () => {
  const read = async url => Object.fromEntries((await fetch(url)).headers);
  const headers = await log.page.evaluate(read, `${api}/logs/default/records?format=ndjson`);
  assert.equal(headers["loggos-next"], "3");
  assert(headers["loggos-timeline"]);
});
