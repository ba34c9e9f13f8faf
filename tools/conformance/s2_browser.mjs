// S2's TypeScript SDK in Chromium, against a gateway of another origin that requires tokens.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { after, test } from "node:test";
import { build } from "esbuild";
import { chromium } from "playwright-core";

const [executablePath, origin] = process.argv.slice(2);
const { S2_ACCOUNT_ENDPOINT: url, S2_ACCESS_TOKEN: accessToken } = process.env;
const { hostname, port } = new URL(origin);

const { outputFiles: [bundle] } = await build({
  entryPoints: ["@s2-dev/streamstore"],
  bundle: true, globalName: "sdk", external: ["node:*"], write: false,
});
createServer((_, response) => response.end("<!doctype html>")).listen(port, hostname).unref();
const browser = await chromium.launch({ executablePath });
after(() => browser.close());

/** Runs in the page. */
async function appendAndFollow([url, accessToken]) {
  const { S2, AppendInput, AppendRecord } = globalThis.sdk;
  const s2 = new S2({ accessToken, endpoints: { account: url, basin: url } });
  await s2.basins.create({ basin: "from-a-browser" });
  const basin = s2.basin("from-a-browser");
  await basin.streams.create({ stream: "clicks" });
  const [stream, bodies] = [basin.stream("clicks"), []];
  const stop = { limits: { count: 1 }, waitSecs: 60 };
  const session = await stream.readSession({ start: { from: { tailOffset: 0 } }, stop });
  await stream.append(AppendInput.create([AppendRecord.string({ body: "é" })]));
  for await (const record of session) bodies.push(record.body);
  await basin.streams.delete({ stream: "clicks" });
  return bodies;
}

async function runAt(site, token) {
  const page = await browser.newPage();
  await page.goto(site);
  await page.addScriptTag({ content: bundle.text });
  return page.evaluate(appendAndFollow, [url, token]);
}

test("another origin is blocked", () =>
  assert.rejects(runAt(`http://localhost:${port}`, accessToken), /fetch|connection/i));

test("the allowed origin still needs a token, and can read the error", () =>
  assert.rejects(runAt(origin, "wrong"), /the token is not known/));

test("the allowed origin appends and follows", async () =>
  assert.deepEqual(await runAt(origin, accessToken), ["é"]));
