// Checks that the dashboard's commands work, that its labels differ, and that it shows no old state as live.
// Each line on standard output is a request to the test, which answers with an empty line.
const assert = require("node:assert");
const { execFile } = require("node:child_process");
const { once } = require("node:events");
const { promisify } = require("node:util");
const { chromium } = require("playwright-core");

const [executablePath, address, program] = process.argv.slice(2);
const pictures = process.env.TINYKV_TEST_PICTURES;
const DASHBOARD = `http://${address}/dashboard`;
const EVENTS = "**/dashboard/events?*";

async function ask(line) {
  console.log(line);
  await once(process.stdin, "data");
}

const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
const shoot = (page, name) => pictures && page.screenshot({ path: `${pictures}/${name}.png` });

/** Runs a line in a shell, and fails unless it exits with 0. */
function run(line) {
  assert(line.startsWith(`tinykv-ctl -u ${address} `), line);
  return promisify(execFile)("bash", ["-c", `tinykv-ctl() { "$0" "$@"; }; ${line}`, program]);
}

const ctl = (line) => run(`tinykv-ctl -u ${address} ${line}`);

/** Waits until the scheduler rests, which could otherwise take a region first, and until the page shows that. */
async function rest(page) {
  await ask("rest");
  // The page sends a request only after it has shown the previous response.
  await page.waitForRequest(EVENTS);
  await page.waitForRequest(EVENTS);
}

/** Runs the suggested command with this text, as the keyboard selects it. */
async function runSuggested(page, hasText) {
  await page.locator("code", { hasText }).focus();
  await run(await page.evaluate(() => `${globalThis.getSelection()}`));
}

/** Types a key, and waits for the details of one of its regions. */
async function find(page, key) {
  // An invalid key clears the details of the previous selection.
  await page.fill("#find", "C:\\dir");
  await shows(page, "#details", /^Unknown escape \\d/);
  await page.fill("#find", key);
  await shows(page, "#details", "timeline region");
}

async function splitAtTypedKeys(page) {
  for (const key of ["a  c", "-it's $HOME\\\\", "shop/acme/orders"]) {
    await rest(page);
    await find(page, key);
    await runSuggested(page, "region split");
    // The key now begins its region, so the page must not offer that split again.
    await page.waitForFunction((key) => globalThis.document.querySelector("#details").textContent.includes(`from ${key} to`), key);
    await page.locator("#details code", { hasText: "region split" }).waitFor({ state: "detached" });
  }
  await shows(page, "#map .match:not(.selected)", /^txnshop\/acme/);
}

async function splitInKeyspace(page) {
  await ctl("txn put order/1 a --keyspace DEFAULT");
  await rest(page);
  await find(page, "order/2");
  await page.locator("#kinds button", { hasText: /^transactional key of keyspace DEFAULT: region \d+$/ }).click();
  await shows(page, "#details", "from ‹txn keyspace DEFAULT› to");
  await shoot(page, "kinds");
  await runSuggested(page, "--txn --keyspace DEFAULT order/2");
  await page.click("#kinds button:has-text('transactional key of keyspace'):has-text('empty')");
  await shows(page, "#details", "from ‹txn keyspace DEFAULT› order/2 to");
  await page.click("#kinds button >> nth=0");
  await shows(page, "#details", "region split --wait order/2");
}

async function runOtherCommands(page) {
  for (const key of ["b1", "b2", "b3"]) await ctl(`put ${key} value`);
  await find(page, "a  c");
  await shows(page, "#details", "about 3 keys");
  await rest(page);
  assert.doesNotMatch(await page.textContent("#details"), /region move/, "no store is spare");
  await runSuggested(page, "timeline region");
  await page.keyboard.press("Shift+Tab");
  await shows(page, "code:focus", "region split --wait --region");
  await runSuggested(page, "region split --wait --region");
  await runSuggested(page, "backup schedule");

  const selectStore = async (position) => {
    await page.locator("#map button", { hasText: "Store" }).nth(position).click();
    await shows(page, "#details", "explain store");
  };
  await selectStore(0);
  assert.doesNotMatch(await page.textContent("#details p:has(code)"), /region move|store drain/, "no store is spare");
  await ask("start a store");
  await rest(page);
  for (const words of ["explain store", "store evict-leader", "store drain", "region move"]) await runSuggested(page, words);
  await rest(page);
  await find(page, "a  c");
  await runSuggested(page, "region move");
}

async function checkLabels(page) {
  const lists = [
    ["user/000123/profile", "user/000124/profile", "user/000130/profile"],
    ["tenants/acme/users/1/profile", "tenants/acme/users/2/profile", "tenants/bolt/users/2/profile", "tenants/bolt/users/3/profile"],
    ["a-long-common-prefix", "a-long-common-prefix/", "a-long-common-prefix//"],
  ];
  const shortened = await page.evaluate(async (lists) => {
    const { shorten } = await import("./dashboard/labels.js");
    return lists.map((keys) => shorten(keys, 13));
  }, lists);
  assert.deepEqual(shortened, [
    ["user/000123/…", "user/000124/…", "user/000130/…"],
    ["…e/users/1/p…", "…/acm…rs/2/p…", "…/bol…rs/2/p…", "…t/users/3/p…"],
    ["…mmon-prefix", "…mon-prefix/", "…on-prefix//"],
  ]);

  // Placement sends only the shared beginning of the last two.
  const keys = [...Array.from({ length: 8 }, (_, at) => `user/000${100 + at}/profile`), ...["1", "2"].map((it) => "v".repeat(100) + it)];
  await ask("rest");
  await ctl(`region split --wait --raw ${keys.join(" ")}`);
  await page.fill("#find", "");
  await shows(page, "#map", /user\/000107.*#\d+#\d+/);
  await shoot(page, "labels");
  const labels = await page.locator("#map .keys button").allTextContents();
  assert.equal(new Set(labels).size, labels.length, `${labels}`);
}

async function checkWindow(page) {
  await page.setViewportSize({ width: 420, height: 900 });
  await find(page, "user/000106/profile");
  await page.locator("#previous").waitFor();
  await page.click("#map .selected button");
  await page.waitForURL(/region=\d+&window=/);
  const [labels, extent] = [() => page.locator("#map .keys button").allTextContents(), () => page.textContent("#extent")];
  const [before, position] = [await labels(), await extent()];
  await ask("rest");
  await ctl("region split --wait c1 c2");
  await page.locator("#extent", { hasNotText: position }).waitFor();
  await page.reload();
  await shows(page, "#map .selected", "user/000106");
  assert.deepEqual(await labels(), before);
  await shoot(page, "window");
  await page.click("#previous");
  await page.locator("#map", { hasNotText: "user/000106" }).waitFor();
  await page.click("#next");
  await shows(page, "#map", "user/000106");
  assert.deepEqual(await labels(), before);
  await page.setViewportSize({ width: 1280, height: 900 });
}

/** A browser has six connections for all its tabs. */
async function openSevenTabs(context) {
  const tabs = await Promise.all(Array.from({ length: 6 }, () => context.newPage()));
  for (const tab of tabs) {
    await tab.goto(DASHBOARD);
    await shows(tab, "#live", /^live$/);
  }
  await Promise.all(tabs.map((it) => it.close()));
}

async function checkHungMember(page) {
  await ask("hang the member");
  // Each of these starts a new request.
  await page.click("#map .keys button >> nth=1");
  await page.fill("#find", "b");
  await shows(page, "#live", "not live");
  await shows(page, "#health", /This member does not answer.*The figures below are \d+ s old/s);
  await shoot(page, "hung");
  await page.goBack();
  assert.equal(await page.textContent("#live"), "not live");
  await ask("resume the member");
  await shows(page, "#live", /^live$/);
}

async function checkRemovedStore(page) {
  await page.route(EVENTS, async (route) => {
    const json = await (await route.fetch()).json();
    if (json.state) json.state.stores = json.state.stores.filter((it) => it.id !== json.state.map.store?.id);
    await route.fulfill({ json });
  });
  await page.locator("#map button", { hasText: "Store" }).first().click();
  await shows(page, "#details", /^Store \d+ has left the cluster/);
  assert.equal(await page.locator("#details code").count(), 0);
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

async function checkRefusals(page) {
  let status = 503;
  await page.route(EVENTS, (route) => route.fulfill({ status, contentType: "text/plain", body: `reason ${status}\n` }));
  await shows(page, "#verdict", "This member gives no state: reason 503");
  status = 401;
  await shows(page, "#verdict", "Access has ended: reason 401");
  // Neither the time nor a new selection may send the rejected password again.
  const requests = [];
  page.on("request", (it) => requests.push(it.url()));
  await page.fill("#find", "c");
  for (let second = 0; second < 3; second++) {
    await page.locator("#problems", { hasNotText: await page.textContent("#problems") }).waitFor();
  }
  assert.deepEqual([requests, await page.textContent("#live")], [[], "not live"]);
}

(async () => {
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  try {
    const context = await browser.newContext({ viewport: { width: 1280, height: 900 } });
    context.setDefaultTimeout(90_000);
    const [page, errors] = [await context.newPage(), []];
    page.on("pageerror", (error) => errors.push(error.message));
    await page.goto(DASHBOARD);
    await shows(page, "#live", /^live$/);
    await openSevenTabs(context);
    const checks = [splitAtTypedKeys, splitInKeyspace, runOtherCommands, checkLabels, checkWindow, checkHungMember, checkRemovedStore, checkRefusals];
    for (const check of checks) await check(page);
    assert.deepEqual(errors, []);
  } finally {
    await browser.close();
    process.stdin.destroy();
  }
})();
