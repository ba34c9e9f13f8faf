// Tests the console in headless Chromium, against three nodes that require tokens.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { Kafka, Partitioners, logLevel } from "kafkajs";
import { chromium } from "playwright-core";

const [executablePath, url, broker, servingProcess, thirdNodeProcess] = process.argv.slice(2);
const ROOT_TOKEN = process.env.LOGGOS_TOKEN;
const BIG = "1798291948906123457";
const MARKUP = "<img src=x>";
const STREAM = `eu/Zürich & ${MARKUP}?#%`;
const LONG_NAME = "w".repeat(255);
const TIMEOUT_MS = 30_000;
const TIME_ZONE = "Asia/Kolkata";

const range = (from, to) => Array.from({ length: to - from }, (_, index) => from + index);
const newestFirst = (from, to) => range(from, to).reverse().map(String);
const numbered = (prefix, from, to) => range(from, to).map(number => `${prefix}${1000 + number}`);

async function api(method, path, body) {
  const headers = {
    authorization: `Bearer ${ROOT_TOKEN}`,
    "content-type": "application/json",
    "s2-basin": "shop-events",
  };
  const response = await fetch(url + path, { method, headers, body: JSON.stringify(body) });
  const text = await response.text();
  assert(response.ok, `${path}: ${text}`);
  return text && JSON.parse(text);
}

const createLog = name => api("POST", "/api/v1/logs", { name });
const put = (key, value, space = "default") =>
  api("POST", `/api/v1/consensus/propose?space=${space}`, { key, value });
const append = (log, values) =>
  api("POST", `/api/v1/logs/${log}/records`, { records: values.map(of => ({ value: `${of}` })) });
const keyed = (key, value) => ({ headers: [{ name: "key", value: key }], value });

async function eventually(read, expected) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (Date.now() < deadline) {
    if (isDeepStrictEqual(await read(), expected)) return;
    await sleep(50);
  }
  assert.deepEqual(await read(), expected);
}

/** The actions and expectations of a user. */
function userOf(page) {
  const field = label => page.getByLabel(label, { exact: true });
  const button = name => page.getByRole("button", { name, exact: true });
  return {
    opens: hash => page.goto(`${url}/#${hash}`),
    fills: (label, text) => field(label).fill(text),
    selects: (label, option) => field(label).selectOption(option),
    clicks: name => button(name).click(),
    follows: name => page.getByRole("link", { name, exact: true }).click(),
    sees: text => page.getByText(text).first().waitFor(),
    seesDisabled: name => eventually(() => button(name).isDisabled(), true),
    seesColumn: (name, cells) =>
      eventually(() => page.locator(`td[data-name="${name}"]`).allTextContents(), cells),
    async searches(text) {
      await field("Search records").fill(text);
      await button("Search").click();
    },
    async signsIn(token) {
      await field("Access token").fill(token);
      await page.keyboard.press("Enter");
    },
    async seeksTime(ms) {
      const local = new Date(ms).toLocaleString("sv", { timeZone: TIME_ZONE });
      await field("Local time").fill(local.replace(" ", "T").replace(/:00$/, ""));
      await button("Go to local time").click();
    },
  };
}

await Promise.all(["a/eu", LONG_NAME, ...numbered("tenant-", 0, 120)].map(createLog));
await api("POST", `/api/v1/logs/a%2Feu/records?fence=${BIG}`, {
  records: [
    { headers: [{ name: MARKUP, value: MARKUP }], value: `{"id":${BIG},"a":[1.0,{}],"s":"\\",:"}` },
    { value: MARKUP },
    { value_base64: "/wA=" },
  ],
});
await append(LONG_NAME, ["w".repeat(3000)]);
await put(MARKUP, `{"id":${BIG}}`);
await put(LONG_NAME, LONG_NAME);
await api("PUT", "/v1/basins/shop-events", {});
await api("POST", "/v1/streams", { stream: STREAM });
await api("POST", `/v1/streams/${encodeURIComponent(STREAM)}/records`, {
  records: [{ body: "first", timestamp: 1000 }, { body: MARKUP, timestamp: 5000 }],
});

const kafka = new Kafka({
  brokers: [broker], clientId: MARKUP, logLevel: logLevel.NOTHING,
  sasl: { mechanism: "plain", username: "token", password: ROOT_TOKEN },
});
const kafkaClients = [];
after(() => Promise.all(kafkaClients.map(client => client.disconnect())));

async function connect(client) {
  kafkaClients.push(client);
  await client.connect();
  return client;
}

/** Creates a topic, and returns the name of its first log, encoded for a URL. */
async function createTopic(topic, settings = {}) {
  const configEntries = Object.entries(settings).map(([name, value]) => ({ name, value }));
  const admin = await connect(kafka.admin());
  await admin.createTopics({ topics: [{ topic, numPartitions: 1, configEntries }] });
  return encodeURIComponent(`kafka/${topic}/0`);
}

/** Appends records to a topic in a transaction, which the caller must end. */
async function begin(topic, values) {
  const options = { transactionalId: topic, createPartitioner: Partitioners.DefaultPartitioner };
  const transaction = await (await connect(kafka.producer(options))).transaction();
  await transaction.send({ topic, messages: values.map(of => ({ value: `${of}` })) });
  return transaction;
}

/** Appends `count` records that the next record with the key `filler` turns into a gap. */
async function appendFiller(log, count) {
  for (let left = count; left > 0; left -= 10_000) {
    const records = Array(Math.min(left, 10_000)).fill(keyed("filler", ""));
    await api("POST", `/api/v1/logs/${log}/records`, { records });
  }
}

const compactsTo = (log, count) =>
  eventually(async () => (await api("GET", `/api/v1/logs/${log}/records`)).records.length, count);

const browser = await chromium.launch({ executablePath });
after(() => browser.close());

/** Runs `steps` in a signed-in tab. Script errors and requests to other hosts fail the test. */
function scenario(name, steps) {
  test(name, async context => {
    const page = await browser.newPage({ timezoneId: TIME_ZONE });
    context.after(() => page.close());
    const faults = [];
    page.on("pageerror", error => faults.push(error));
    page.on("console", of => /Content.Security.Policy/.test(of.text()) && faults.push(of.text()));
    page.on("request", of => new URL(of.url()).origin === url || faults.push(of.url()));
    const user = userOf(page);
    await page.goto(url);
    await user.signsIn(ROOT_TOKEN);
    await user.sees("3 of 3");
    await steps(user, page);
    assert.deepEqual(faults, []);
  });
}

scenario("prompts for a token, and again after it is revoked", async (user, page) => {
  await user.opens("streams");
  await user.clicks("Sign out");
  await user.sees("requires an access token");
  const rejection = page.waitForResponse(/cluster\/status|basins/);
  await user.signsIn("wrong");
  assert.equal(await (await rejection).headerValue("www-authenticate"), 'Bearer realm="loggos"');
  await user.sees("unknown, revoked or expired");
  const scope = { basins: { prefix: "" }, ops: ["list-basins"] };
  await user.signsIn((await api("POST", "/v1/access-tokens", { id: "guest", scope })).access_token);
  await user.seesColumn("Basin", ["shop-events"]);
  await page.reload();
  await user.follows("shop-events");
  await user.sees("does not permit");
  await api("DELETE", "/v1/access-tokens/guest");
  await user.sees("unknown, revoked or expired");
});

scenario("searches and pages through logs", async (user, page) => {
  await user.follows("Logs");
  await user.seesColumn("Log", ["a/eu", "default", ...numbered("tenant-", 0, 48)]);
  await user.fills("Log name", "ten");
  await user.seesColumn("Log", numbered("tenant-", 0, 50));
  await user.clicks("Next");
  await user.clicks("Next");
  await user.seesColumn("Log", numbered("tenant-", 100, 120));
  await user.seesDisabled("Next");
  await user.clicks("Previous");
  await user.seesColumn("Log", numbered("tenant-", 50, 100));
  await user.fills("Log name", "-111");
  await user.sees("No logs match");
  await user.selects("Match", "Contains");
  await user.follows("tenant-1115");
  await user.sees("There are no records");
  await page.goBack();
  await user.seesColumn("Log", numbered("tenant-", 110, 120));
});

scenario("shows integers exactly, and markup as text", async user => {
  await user.opens("logs&search=a/");
  await user.seesColumn("Fence", [BIG]);
  await user.follows("a/eu");
  await user.seesColumn("Headers", ["", "", `${MARKUP}: ${MARKUP}`]);
  await user.selects("Show as", "JSON");
  const json = `{\n  "id": ${BIG},\n  "a": [\n    1.0,\n    {}\n  ],\n  "s": "\\",:"\n}`;
  await user.seesColumn("Value", ["(hex) ff 00", MARKUP, json]);
  await user.selects("Show as", "Hex");
  await user.sees("3c 69 6d 67");
  await user.opens(`log=${encodeURIComponent(MARKUP)}`);
  await user.sees(`Logs › ${MARKUP}`);
});

scenario("seeks by position and by time", async (user, page) => {
  await createLog("seek");
  await append("seek", range(0, 40));
  await sleep(1500);
  await append("seek", range(40, 100));
  await api("POST", "/api/v1/logs/seek/trim", { before: 5 });
  await user.opens("log=seek");
  await user.seesColumn("Value", newestFirst(75, 100));
  for (const [button, from] of [["Older", 50], ["Oldest", 5], ["Newer", 30], ["Newest", 75]]) {
    await user.clicks(button);
    await user.seesColumn("Value", newestFirst(from, from + 25));
  }
  const { records } = await api("GET", "/api/v1/logs/seek/records?from=40");
  await user.seeksTime(records[0].timestamp_ms);
  await user.seesColumn("Value", newestFirst(40, 65));
  await page.reload();
  await user.seesColumn("Value", newestFirst(40, 65));
  await user.seeksTime(Date.now() + 60_000);
  await user.sees("no records from position 100");
  await user.fills("Position", "97");
  await page.keyboard.press("Enter");
  await user.seesColumn("Value", newestFirst(97, 100));
});

scenario("fills a page with large records, and downloads one", async (user, page) => {
  await createLog("large");
  const value = "€".repeat(250_000);
  for (let count = 0; count < 3; count++) await append("large", [value]);
  await user.opens("log=large");
  await user.seesColumn("Position", newestFirst(0, 3));
  await user.sees("€€€ …");
  const download = page.waitForEvent("download");
  await page.getByText("Download").first().click();
  assert.equal(await readFile(await (await download).path(), "utf8"), value);
});

scenario("tails a log through a burst and a lost connection", async (user, page) => {
  await createLog("live");
  await user.opens("log=live");
  await user.clicks("Live tail");
  await user.sees("Following");
  await append("live", range(0, 3));
  await user.seesColumn("Value", newestFirst(0, 3));
  await append("live", range(3, 5000));
  await user.sees("Skipped 4,947 positions");
  await page.context().setOffline(true);
  await user.sees("retrying");
  await append("live", [5000]);
  await page.context().setOffline(false);
  await user.seesColumn("Value", newestFirst(4951, 5001));
  await user.clicks("Live tail");
  await append("live", [5001]);
  await sleep(1500);
  await user.seesColumn("Value", newestFirst(4951, 5001));
});

scenario("reports that a tailed log was replaced", async (user, page) => {
  await createLog("replaced");
  await append("replaced", ["old"]);
  await user.opens("log=replaced");
  await user.clicks("Live tail");
  await user.sees("Following");
  await page.context().setOffline(true);
  await api("DELETE", "/api/v1/logs/replaced");
  await createLog("replaced");
  await append("replaced", range(0, 3));
  await page.context().setOffline(false);
  await user.sees("Started over");
  await user.seesColumn("Value", newestFirst(0, 3));
});

scenario("appends a record once", async (user, page) => {
  await createLog("form");
  await user.opens("log=form");
  await page.getByText("Append a record").click();
  await user.fills("Value", "zwölf");
  await user.fills("Headers", "key: a:b");
  await user.fills("Fencing token", BIG);
  await page.getByRole("button", { name: "Append" }).dblclick({ delay: 100 });
  await user.seesColumn("Headers", ["key: a:b"]);
  await user.selects("Encoding", "Hex");
  await user.clicks("Append");
  await user.sees("pairs of the digits");
  await user.fills("Value", "ff 00");
  await user.fills("Only at position", "0");
  await user.clicks("Append");
  await user.sees("next position is 1");
  await user.fills("Only at position", "1");
  await user.clicks("Append");
  await user.seesColumn("Value", ["(hex) ff 00", "zwölf"]);
  await user.fills("Fencing token", "1");
  await user.fills("Only at position", "");
  await user.clicks("Append");
  await user.sees(`higher token ${BIG}`);
  await page.context().setOffline(true);
  await user.clicks("Append");
  await user.sees("may have been appended");
});

scenario("repeats an append only on request", async (user, page) => {
  await createLog("enter");
  await user.opens("log=enter");
  await page.getByText("Append a record").click();
  const pressEnter = () => page.getByLabel("Fencing token").press("Enter");
  await user.fills("Value", "once");
  await pressEnter();
  await user.sees("Appended at position 0");
  await pressEnter();
  await sleep(500);
  assert.equal((await api("GET", "/api/v1/logs/enter")).tail, 1);
  await page.getByRole("button", { name: "Append again" }).press("Enter");
  await user.sees("Appended at position 1");
  await page.keyboard.press("Enter");

  await user.fills("Value", "unconfirmed");
  const loseResponse = route => route.fetch().then(() => route.abort());
  await page.route("**/records*", loseResponse, { times: 1 });
  await pressEnter();
  await user.sees("may have been appended");
  await pressEnter();
  await sleep(500);
  await user.clicks("Newest");
  await user.seesColumn("Value", ["unconfirmed", "once", "once"]);
});

scenario("uses S2 streams under their own names", async (user, page) => {
  for (const name of ["S2 streams", "shop-events", STREAM]) await user.follows(name);
  await user.seesColumn("Value", [MARKUP, "first"]);
  await user.seeksTime(2000);
  await user.seesColumn("Time", ["1970-01-01 05:30:05.000"]);
  await user.seeksTime(9000);
  await user.sees("no records from position 2");
  await user.clicks("Live tail");
  await page.getByText("Append a record").click();
  await user.fills("Value", "third");
  await user.fills("Headers", ": fence");
  await user.clicks("Append");
  await user.sees("Write each header as");
  await user.fills("Headers", "by: me");
  await user.fills("Only at position", "2");
  await user.clicks("Append");
  await user.seesColumn("Value", ["third", MARKUP, "first"]);
  await user.seesColumn("Headers", ["by: me", "", ""]);
  await user.clicks("Append again");
  await user.sees("next position is 3");
  await user.searches("first");
  await user.follows("0");
  await user.seesColumn("Value", ["first"]);
  await user.opens("log=s2/catalog");
  await user.sees("read-only");
  assert.equal(await page.getByText("Append a record").count(), 0);
});

scenario("browses keys at one revision", async (user, page) => {
  await Promise.all(numbered("k", 0, 52).map(key => put(key, "old", "config")));
  await user.follows("Keys");
  await user.seesColumn("Key", [MARKUP, LONG_NAME]);
  await user.selects("Show as", "JSON");
  await user.sees(`"id": ${BIG}`);
  await eventually(() => page.locator("datalist option").allTextContents(), ["config", "default"]);
  await user.fills("Key space", "config");
  await user.seesColumn("Key", numbered("k", 0, 50));
  const { revision } = await put("k1051", "new", "config");
  await user.clicks("Next");
  await user.seesColumn("Value", ["old", "old"]);
  await user.fills("Key prefix", "k1051");
  await user.seesColumn("Value", ["new"]);
  await user.fills("Revision", `${revision - 1}`);
  await user.seesColumn("Value", ["old"]);
});

scenario("charts the time before the page was opened", async (_user, page) => {
  const history = () => api("GET", "/api/v1/cluster/history");
  await eventually(async () => {
    await append("default", range(0, 10));
    return (await history()).samples.slice(-2).map(of => of.records_per_s > 0);
  }, [true, true]);
  await page.reload();
  // One line for the throughput, three percentiles, and three nodes in each of four charts.
  await eventually(() => page.locator('figure path[d*="L"]').count(), 16);
  const chart = page.locator("figure", { hasText: "Throughput" });
  assert.match(await chart.locator(".legend").textContent(), /^records\/s: \d/);
  const times = (await history()).samples.map(sample =>
    new Date(sample.timestamp_ms).toLocaleTimeString("sv", { timeZone: TIME_ZONE }));
  await chart.locator("svg").hover({ position: { x: 1, y: 50 } });
  await chart.getByText(times[0]).waitFor();
  await chart.locator("svg").press("ArrowRight");
  await chart.getByText(times[1]).waitFor();
});

scenario("shows consumer groups and their lag", async (user, page) => {
  const topic = "orders";
  const admin = kafka.admin();
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  const consumer = kafka.consumer({ groupId: STREAM, maxWaitTimeInMs: 200 });
  kafkaClients.push(admin, producer, consumer);
  await Promise.all(kafkaClients.map(client => client.connect()));
  const configEntries = [{ name: "retention.ms", value: "86400000" }];
  await admin.createTopics({ topics: [{ topic, numPartitions: 52, configEntries }] });
  await producer.send({ topic, messages: range(0, 5).map(() => ({ partition: 51, value: "x" })) });
  await consumer.subscribe({ topic });
  await consumer.run({ autoCommit: false, eachMessage: async () => {} });
  await consumer.commitOffsets([{ topic, partition: 51, offset: "2" }]);

  await user.follows("Kafka groups");
  await user.seesColumn("Lag", ["3"]);
  await user.follows(STREAM);
  await user.seesColumn("Client", [MARKUP]);
  await user.clicks("Next");
  await user.seesColumn("Committed", ["–", "2"]);
  await user.opens("consumers&group=eu");
  await user.sees("There is no such consumer group.");

  await user.follows("Kafka topics");
  await user.seesColumn("Highest lag", ["3"]);
  await user.follows(topic);
  await user.seesColumn("Group", [STREAM]);
  await user.seesColumn("Value", ["86400000"]);
  await user.clicks("Next");
  await user.seesColumn("End", ["0", "5"]);
  await page.getByLabel("Search records").fill("X");
  await user.clicks("Search");
  await user.sees("Searched all partitions. Found 5 in 5 records.");
  await user.seesColumn("Offset", newestFirst(0, 5));
  await page.locator('td[data-name="Log"] a').last().click();
  await user.seesColumn("Position", newestFirst(0, 5));

  await user.opens("logs&search=/topics&match=contains");
  await user.sees("No logs match");
  await user.selects("Internal logs", "Show");
  await user.seesColumn("Log", ["loggos/kafka/topics"]);
});

scenario("searches records in scans that can be cancelled", async (user, page) => {
  await createLog("searched");
  await api("POST", "/api/v1/logs/searched/records", {
    records: ["k1", "k10"].map(value => ({ headers: [{ name: "key", value }], value: "Zürich" })),
  });
  for (const letter of "abcdef") await append("searched", [letter.repeat(900_000)]);
  await append("searched", numbered("order ", 0, 70));
  await user.opens("log=searched");
  await user.fills("Search records", "ORDER");
  await user.clicks("Search");
  await user.seesColumn("Position", newestFirst(28, 78));
  await user.clicks("Search more");
  await user.sees("Reached the oldest record. Found 70 in 78 records");
  await user.seesColumn("Position", newestFirst(8, 78));
  await user.selects("Match", "Has key");
  await user.fills("Search records", "k1");
  await page.route("**/records*", () => {}, { times: 1 });
  await Promise.all([page.waitForRequest("**/records*"), user.clicks("Search")]);
  await user.clicks("Cancel");
  await user.sees("Cancelled. Found 0 in 0 records");
  await user.clicks("Search more");
  await user.seesColumn("Position", ["0"]);
});

scenario("pages through the gaps of a compacted log", async (user, page) => {
  const compaction = { lag_ms_min: 0, lag_ms_max: 1 };
  await api("POST", "/api/v1/logs", { name: "sparse", compaction });
  // Gaps precede the first record, the middle one, and the last, which is the remaining filler.
  for (const [from, to] of [[0, 37], [37, 74]]) {
    await appendFiller("sparse", 5000);
    const records = range(from, to).map(number => keyed(`${number}`, `${number}`));
    await api("POST", "/api/v1/logs/sparse/records", { records });
  }
  await appendFiller("sparse", 5000);
  await compactsTo("sparse", 75);
  const [newest, middle, oldest] =
    [["", ...newestFirst(50, 74)], newestFirst(25, 50), newestFirst(0, 25)];
  await user.opens("log=sparse");
  await user.seesColumn("Value", newest);
  for (const [button, values] of [["Older", middle], ["Older", oldest], ["Newer", middle]]) {
    await user.clicks(button);
    await user.seesColumn("Value", values);
  }
  await page.reload();
  await user.seesColumn("Value", middle);
  await user.clicks("Oldest");
  await user.seesColumn("Value", oldest);
  await user.seesDisabled("Older");
  await user.clicks("Live tail");
  await user.seesColumn("Value", [...newest, ...middle]);
  await user.opens("log=sparse&at=6000");
  await user.sees("There is no record at position 6000.");
  await user.opens("logs&search=sparse");
  await user.seesColumn("Positions", ["15,074"]);
});

scenario("shows the records before an open transaction", async user => {
  const log = await createTopic("undecided");
  await append(log, range(0, 30));
  const transaction = await begin("undecided", range(30, 130));
  await user.opens(`log=${log}`);
  await user.seesColumn("Value", newestFirst(5, 30));
  await user.sees("An open transaction holds up the records from position 30 on.");
  await user.seesDisabled("Newer");
  await user.fills("Position", "50");
  await user.clicks("Go to position");
  await user.sees("holds up the records from position 50 on.");
  await user.clicks("Older");
  await user.seesColumn("Value", newestFirst(5, 30));
  await user.seeksTime(Date.now() + 60_000);
  await user.seesColumn("Value", []);
  await user.clicks("Live tail");
  await user.seesColumn("Value", newestFirst(0, 30));
  await transaction.commit();
  await user.seesColumn("Value", newestFirst(80, 130));
});

scenario("searches the records before an open transaction", async user => {
  const log = await createTopic("unsearchable");
  await append(log, ["order 1", "refund", "order 2"]);
  const transaction = await begin("unsearchable", numbered("order ", 0, 2000));
  for (const hash of [`log=${log}`, "topics&topic=unsearchable"]) {
    await user.opens(hash);
    await user.searches("order");
    await user.sees("Found 2 in 3 records. An open transaction holds up newer records");
  }
  await transaction.abort();
});

scenario("keeps the rows when a transaction is aborted", async (user, page) => {
  const log = await createTopic("aborted");
  await append(log, range(0, 4));
  await user.opens(`log=${log}`);
  await user.clicks("Live tail");
  await user.sees("Following");
  await (await begin("aborted", range(100, 160))).abort();
  await page.locator("dd", { hasText: "64" }).first().waitFor();
  await append(log, [4]);
  await user.seesColumn("Value", newestFirst(0, 5));
  await page.getByText("Following new records.", { exact: true }).waitFor();
  await (await begin("aborted", range(100, 160))).abort();
  await user.clicks("Newest");
  await user.sees("Positions 0 to 64");
  await user.seesColumn("Value", newestFirst(0, 5));
});

scenario("accumulates hits across the gaps of a compacted topic", async (user, page) => {
  const settings = { "cleanup.policy": "compact", "max.compaction.lag.ms": "1" };
  const log = await createTopic("prices", settings);
  await api("POST", `/api/v1/logs/${log}/records`, { records: [keyed("oldest", "hit")] });
  await appendFiller(log, 250_000);
  const records = numbered("k", 0, 60).map(key => keyed(key, "hit"));
  await api("POST", `/api/v1/logs/${log}/records`, { records });
  await compactsTo(log, 62);
  let reads = 0;
  page.on("request", request => (reads += request.url().includes("/records")));
  await user.opens("topics&topic=prices");
  await user.searches("hit");
  await user.sees("Paused. Found 50 in");
  await user.clicks("Search more");
  await user.sees("Searched all partitions. Found 61 in 62 records.");
  await user.seesColumn("Key", [...numbered("k", 0, 60).reverse(), "oldest"]);
  assert(reads < 20, `${reads} reads`);
});

scenario("opens a hit on its record, and returns to the results", async (user, page) => {
  const log = await createTopic("customers");
  const key = `${MARKUP} 7`;
  await append(log, range(0, 40));
  const records = [keyed(key, "joined"), { ...keyed(key), tombstone: true }, keyed(key, "")];
  await api("POST", `/api/v1/logs/${log}/records`, { records });
  await append(log, range(43, 80));
  for (const [hash, column] of [["topics&topic=customers", "Record"], [`log=${log}`, "Value"]]) {
    await user.opens(hash);
    await user.searches(key);
    await user.seesColumn(column, ["", "Tombstone", "joined"]);
    if (column === "Record") await user.seesColumn("Key", [key, key, key]);
    await user.follows("40");
    await user.seesColumn("Position", newestFirst(16, 41));
    assert.match(await page.locator("tr[aria-current]").textContent(), /^40.*joined$/);
    // The results must come back without another search.
    await page.route("**/records*", route => route.abort());
    await page.goBack();
    await user.seesColumn(column, ["", "Tombstone", "joined"]);
    await eventually(() => page.evaluate(() => document.activeElement.textContent), "40");
    await page.unroute("**/records*");
    await page.reload();
    await user.sees("Found 3 in 80 records.");
  }
});

scenario("shows the backlog of a group that has never committed", async user => {
  const log = await createTopic("unread");
  await append(log, range(0, 2500));
  await api("POST", `/api/v1/logs/${log}/trim`, { before: 500 });
  const consumer = await connect(kafka.consumer({ groupId: "stuck", maxWaitTimeInMs: 200 }));
  await consumer.subscribe({ topic: "unread" });
  await consumer.run({ autoCommit: false, eachMessage: async () => {} });
  const assigned = async () =>
    (await api("GET", "/api/v1/kafka/groups?prefix=stuck")).groups[0]?.partitions.length;
  await eventually(assigned, 1);
  await user.opens("consumers&prefix=stuck");
  await user.seesColumn("Lag", ["up to 2,000"]);
  await user.follows("stuck");
  await user.seesColumn("Committed", ["–"]);
  await user.seesColumn("Lag", ["up to 2,000"]);
  await user.opens("topics&prefix=unread");
  await user.seesColumn("Highest lag", ["2,000"]);
});

scenario("fits every view into every width", async (user, page) => {
  const views = {
    overview: "overview",
    logs: "logs",
    "long-name": "logs&search=w",
    records: "log=a/eu",
    "long-record": `log=${LONG_NAME}`,
    streams: "streams&basin=shop-events",
    stream: `streams&basin=shop-events&stream=${encodeURIComponent(STREAM)}`,
    keys: "keys",
    topics: "topics",
    topic: `topics&topic=${(await api("GET", "/api/v1/kafka/topics")).topics[0].name}`,
    hits: "topics&topic=customers&find=img",
    hit: "log=kafka/customers/0&at=41",
    groups: "consumers",
    group: `consumers&group=${encodeURIComponent(STREAM)}`,
  };
  for (const [name, hash] of Object.entries(views)) {
    await user.opens(hash);
    await page.reload();
    await page.locator(name === "hits" ? ".tag" : "td").first().waitFor();
    for (const summary of await page.locator("summary").all()) await summary.click();
    for (const width of [1280, 1090, 780, 320]) {
      await page.setViewportSize({ width, height: 900 });
      await page.emulateMedia({ colorScheme: width === 320 ? "dark" : "light" });
      await page.screenshot({ path: `console-${name}-${width}.png` });
      const used = await page.evaluate(() => document.documentElement.scrollWidth);
      assert(used <= width, `${name} takes ${used} of ${width} pixels`);
    }
  }
});

scenario("shows the tier, and warns when it lags or fails", async (user, page) => {
  await user.sees("healthy");
  assert.equal(await page.getByText("Tiered").count(), 0);
  const group = { group: 0, node: 1, local_bytes: 2048, tiered_bytes: 2 ** 40, lag_ms: 9e5 };
  const groups = [group, ...[1, 2].map(number => ({ ...group, group: number }))];
  const tier = { url: `file:///${MARKUP}/${LONG_NAME}`, flush_ms: 30_000, groups };
  await page.route("**/api/v1/cluster/tier*", route => route.fulfill({ json: { tier } }));
  await page.reload();
  await Promise.all([tier.url, "3 TiB", "Tiering is 15 min behind", "degraded"].map(user.sees));

  group.error = `${tier.url}/object cannot be written`;
  await page.setViewportSize({ width: 320, height: 900 });
  await page.reload();
  await user.sees(`Tiering fails on node 1: ${group.error}`);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320);

  await user.opens("logs&search=a/eu");
  await user.seesColumn("Tiered", ["0\u00a0B"]);
  await user.follows("a/eu");
  await page.locator("dt", { hasText: "Tiered" }).waitFor();
});

scenario("reports a node that stops responding", async user => {
  process.kill(thirdNodeProcess, "SIGSTOP");
  try {
    await Promise.all(["Node 3 does not respond", "2 of 3", "degraded"].map(user.sees));
  } finally {
    process.kill(thirdNodeProcess, "SIGCONT");
  }
  await user.sees("healthy");
});

scenario("shows the age of the figures while its own node hangs", async (user, page) => {
  await user.sees("healthy");
  process.kill(servingProcess, "SIGSTOP");
  try {
    await page.getByText(/updated \d\ss ago/).waitFor({ timeout: 10_000 });
    await user.follows("Logs");
    await user.sees("out of date");
    assert.equal(await page.getByText("healthy").count(), 0);
  } finally {
    process.kill(servingProcess, "SIGCONT");
  }
  await user.sees("healthy");
  assert.equal(await page.locator("#age").textContent(), "");
});
