// Drives the dashboard. Each line on standard output is a request to the test, which answers with an empty line.
const assert = require("node:assert");
const { once } = require("node:events");
const { chromium } = require("playwright-core");

const [executablePath, address, markup] = process.argv.slice(2);
const pictures = process.env.TINYKV_TEST_PICTURES;

async function tell(line) {
  console.log(line);
  await once(process.stdin, "data");
}

/**
 * Selects a region and a store with the keyboard, and returns to them by reloading and going back.
 * @param {import("playwright-core").Page} page
 * @param {(id: string, text: string | RegExp) => Promise<void>} shows
 */
async function select(page, shows) {
  await shows("#fold", /^Show \d empty built-in regions?$/);
  await page.press("#fold", "Enter");
  await shows("#fold:focus", /^Hide/);
  const columns = page.locator("#map .keys button");
  // The first Enter may only zoom in.
  while (!page.url().includes("region=")) {
    const extent = await page.textContent("#extent");
    await columns.last().press("Enter");
    if (!page.url().includes("region=")) await page.locator("#extent", { hasNotText: extent }).waitFor();
    await page.locator("#map button:focus").waitFor();
  }
  await shows("#map .selected :focus", "highest keys");
  await shows("#details", "from ‹highest keys› to the last");
  assert.match(page.url(), /#region=\d+.*&unfolded$/);
  await page.locator("#map button", { hasText: "Store" }).first().press("Enter");
  await shows("#map .selected :focus", "Store");
  await shows("#store-charts:visible", /writes p50.*writes\/s\d/s);
  await page.reload();
  await shows("#map .selected :focus", "Store");
  await shows("#store-charts:visible", /writes\/s\d/);
  await page.goBack();
  await shows("#map .selected :focus", "highest keys");
  assert(await page.isHidden("#store-charts"));
  await page.goto(page.url().replace(/#.*/, "#key=carts%2F1&window=x&store=-1"));
  await shows("#details", "region split --wait carts/1");
  assert.equal(await page.inputValue("#find"), "carts/1");
  await page.fill("#find", "");
  await page.waitForURL(/dashboard$/);
}

/**
 * Checks that a prefix without figures comes last, and does not count as empty.
 * @param {import("playwright-core").Page} page
 */
async function showUnknownUse(page) {
  const texts = await page.evaluate(async () => {
    const { showPrefixes } = await import("./dashboard/prefixes.js");
    const usage = { regions: 1, size_bytes: 0, keys: 0, read_bytes_per_second: 0, written_bytes_per_second: 0 };
    const [parts, element] = [{}, (name) => globalThis.document.createElement(name)];
    const tag = (name, _, ...children) => children.reduce((it, child) => (it.append(child), it), element(name));
    const update = (parent, children) => parent.replaceChildren(...children);
    const tools = { byId: (id) => (parts[id] ??= element("div")), tag, update, bytes: String, number: String };
    showPrefixes(tools, { rules: [{ prefix: "a/", usage: null }, { prefix: "b/", usage }] });
    return [parts.largest.textContent, parts.prefixes.textContent];
  });
  assert.deepEqual(texts, ["No data; 1 not measured yet", "b/00100a/not measured yet"]);
}

async function drive(page) {
  const errors = [];
  page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  page.on("pageerror", (error) => errors.push(error.message));
  page.setDefaultTimeout(90_000);
  const shows = (id, hasText) => page.locator(id, { hasText }).waitFor();
  const shoot = async (name) => {
    for (const width of [420, 1280]) {
      for (const colorScheme of ["dark", "light"]) {
        await page.setViewportSize({ width, height: 900 });
        await page.emulateMedia({ colorScheme });
        await page.screenshot({ fullPage: true, path: pictures && `${pictures}/${name}-${width}-${colorScheme}.png` });
        assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `too wide at ${width}`);
      }
    }
  };
  await page.goto(`http://${address}/dashboard/`);
  await shows("#live", /^live$/);
  const live = await page.evaluate(() => performance.now());
  await shows("#verdict", /^all keys are served$/);
  await shows("#processes", /placement-2leaderCPU [\d.]+ % · memory \d.*Store \d+upCPU \d/);
  await shows("#operators", /Region \d+ \w+.*, because \w+/);
  // Among many regions it shares its band.
  await shows("#cell", process.env.TINYKV_TEST_REGIONS > 48 ? "busiest of" : markup);
  await shows("#cell", /leaderstore \d+.*clients127.0.0.1/);
  // Enough calls for each region to have its cell.
  await shows("#speed", /writes p50\d.*writes p99 ┄\d.*calls\/s\d\d/);
  await shows("#throughput", /reads\/s\d.*writes\/s[1-9].*errors\/s\d/);
  await shows("#fills", "needs 15 minutes");
  assert.equal(await page.locator("img").count(), 0);
  await select(page, shows);
  await page.fill("#find", "it's");
  await shows("#details", /Region \d+ from carts.* is healthy.*region split --wait 'it'\\''s'.*timeline region \d+/);
  await page.fill("#find", markup.replace("<", "\\x3c"));
  await shows("#details", `from ${markup} to`);
  await page.locator("#map button", { hasText: "Store" }).first().click();
  await shows("#details", /^Store \d+ at .*explain store.*because/);
  await page.setViewportSize({ width: 420, height: 900 });
  if (await page.isVisible("#whole")) await page.click("#whole");
  await page.click("#fold");
  await shows("#zoom", "A column has up to");
  await page.locator("#map .keys button").nth(1).click();
  await shows("#extent", / to .* of .* regions on 3 stores/);
  await page.click("#whole");
  await page.setViewportSize({ width: 1280, height: 900 });
  await shows("#map", /zone=a.*Store.*zone=b.*Store.*zone=c.*Store/);
  assert.equal(await page.locator("img").count(), 0);
  await tell("measure");
  assert(await page.isHidden("#feeds"));
  await tell("watch");
  await shows("#feed-totals", /per region[1-9].*lag\d.*journal[1-9]/);
  await shows("#journals", /Store \d+ \d+ watcher.* in regions? \d+/);
  await shoot("healthy");
  const paint = await page.evaluate(() => performance.getEntriesByName("first-contentful-paint")[0]?.startTime);
  await tell(`first paint after ${Math.round(paint)} ms, live after ${Math.round(live)} ms`);

  await page.locator("#heat").click({ position: { x: 1150, y: 290 } });
  await shows("#cell", /keys(orders|users)/);
  for (let row = 0; row < 50; row++) await page.keyboard.press("ArrowUp");
  await shows("#cell", /keys(<img|first)/);
  for (const key of ["Escape", "Shift+Tab", "ArrowRight"]) await page.keyboard.press(key);
  assert(await page.isChecked("[value=reads]"));

  assert(await page.isHidden("#use"));
  await tell("measure prefixes");
  await shows("#largest", /^users\/ with [\d.,]+ \w+$/);
  await shows("#prefixes", /^users\/[1-9].*‹Redis db 3›0 B/);
  await shows("#use", "estimates");
  await showUnknownUse(page);

  // The refresh that shows the failure replaces this button.
  await page.locator("#map .keys button").first().focus();
  await tell("kill a store");
  await shows("#problems", /is disconnected.*since \d.*tinykv-ctl -u 127\.0\.0\.1:\d+ explain store \d+start it again/);
  await shows("#verdict", /^all keys are served, but .* degraded$/);
  await shows("#risk", "with fewer replicas");
  await shows("#safety", "healthy regions0 of");
  await page.locator("#map:has(.faulty):has(.degraded):not(:has(.unavailable))").waitFor();
  await page.locator("#map .degraded:focus").waitFor();
  await page.locator("#fold").waitFor({ state: "hidden" });
  await shows("#links .bad", "disconnected, lag unknown");
  await shoot("degraded");
  await page.locator("#problems a").first().click();
  await shows("h2:target", "Regions are degraded");
  await page.goBack();
  await shows("#live", /^live$/);
  await tell("kill a second store");
  await shows("#verdict", /^no keys are served/);
  await page.locator("#map:has(.unavailable):not(:has(.leader, .degraded))").waitFor();
  await page.fill("#find", "users/1");
  await shows("#details", "is unavailable: it has no majority, because store");
  await shoot("unavailable");
  await tell("kill the leader");
  await shows("#verdict", "has no leader");
  await shows("#problems", /figures below are \d+ s old.*tinykv-ctl -u [^,]+,[^,]+,[^,]+ status.*Other members/);
  assert.equal(await page.locator("#problems a[href*='/dashboard']").count(), 2);
  assert.deepEqual(errors, []);
}

(async () => {
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  await drive(await browser.newPage()).finally(() => browser.close());
  process.stdin.destroy();
})();
