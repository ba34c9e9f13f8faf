// The status page in Chromium: wide and light, then narrow and dark, used by keyboard alone.
import assert from "node:assert/strict";
import { chromium } from "playwright-core";

const [executablePath, url, nodeProcess] = process.argv.slice(2);
const password = process.env.LOGGOS_TOKEN;
const httpCredentials = { username: "", password };
const post = async (path, body) => {
  const authorization = `Bearer ${password}`;
  const how = { method: "POST", headers: { "content-type": "application/json", authorization } };
  assert((await fetch(`${url}/api/v1/${path}`, { ...how, body: JSON.stringify(body) })).ok);
};
await post("logs", { name: "a/eu" });
const headers = [{ name: "key", value: "<img src=x>" }];
const records = Array.from({ length: 23 }, (_, id) => ({ headers, value: `{"id":${id}}` }));
await post("logs/a%2Feu/records", { records });

const browser = await chromium.launch({ executablePath });
try {
  for (const [width, colorScheme] of [[1200, "light"], [360, "dark"]]) {
    const viewport = { width, height: 800 };
    const page = await browser.newPage({ viewport, colorScheme, httpCredentials });
    const wrong = [];
    const shows = text => page.getByText(text).first().waitFor();
    const press = async (...keys) => { for (const key of keys) await page.keyboard.press(key); };
    page.on("pageerror", error => wrong.push(error));
    page.on("request", request => request.url().startsWith(url) || wrong.push(request.url()));
    await page.goto(url);
    await Promise.all(["healthy", "3 of 3", "a/eu"].map(shows));
    await press("Tab", "Enter");
    await Promise.all(['{"id":22}', "key: <img src=x>"].map(shows));
    await press("Tab", "2", "0", "Tab", "ArrowDown", "ArrowDown");
    await shows("7b 22 69 64 22 3a 32 30 7d");
    await press("ArrowUp");
    await shows('"id": 20');
    assert.equal(await page.locator("#records tbody tr").count(), 3);
    if (colorScheme === "dark") {
      process.kill(nodeProcess, "SIGSTOP");
      await shows("Node 3 does not answer");
    }
    await page.screenshot({ path: `page-${colorScheme}.png`, fullPage: true });
    assert(await page.evaluate(() => document.documentElement.scrollWidth) <= width);
    assert.deepEqual(wrong, []);
  }
} finally {
  process.kill(nodeProcess, "SIGCONT");
  await browser.close();
}
