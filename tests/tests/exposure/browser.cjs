// Sends what a web page can send to a member and to a Redis port. With a token, both have TLS, and the browser is
// logged in to the dashboard. The caller checks afterwards that the setting and the key are unchanged.
const assert = require("node:assert");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { chromium } = require("playwright-core");

const [executablePath, memberAddress, redisAddress, token] = process.argv.slice(2);
const [member, redis] = [memberAddress, redisAddress].map((it) => `${token ? "https" : "http"}://${it}`);

const CONFIGURE = "/tinykv.placement.Placement/Configure";
// A gRPC frame that sets down_after_ms to 123456.
const FRAME = "\0\0\0\0\x17\x12\x0ddown_after_ms\x1a\x06123456";
const PAGES = ["/dashboard", "/dashboard/events", "/pd/api/v1/regions", "/metrics"];

/** Fetches from a page. Returns the status that its script sees, which is 0 if the browser withholds the response. */
function statusOf(page, url, options = {}) {
  return page.evaluate(
    ([url, options]) => fetch(url, { credentials: "include", ...options }).then((it) => it.status, () => 0),
    [url, options],
  );
}

/** Opens the dashboard, and waits until it shows the cluster. */
async function showDashboard(page, origin) {
  await page.goto(`${origin}/dashboard`);
  await page.locator("#live", { hasText: /^live$/ }).waitFor();
}

/** Sends calls, commands and requests for pages from a site of another origin. */
async function sendFromOtherOrigin(page, site) {
  await page.goto(site);
  const grpc = { "content-type": "application/grpc" };
  for (const options of [{ mode: "no-cors" }, { headers: grpc }]) {
    assert.equal(await statusOf(page, member + CONFIGURE, { method: "POST", body: FRAME, ...options }), 0);
  }
  await statusOf(page, redis, { method: "POST", mode: "no-cors", body: "\r\nDEL /key\r\n" });
  for (const path of PAGES) {
    assert.equal(await statusOf(page, member + path), 0, path);
  }
  const script = await page.addScriptTag({ url: `${member}/dashboard/text.js` }).then(() => "ran", () => "refused");
  assert.equal(script, "refused");

  const framed = page.waitForResponse(`${member}/dashboard`);
  await page.setContent(`<iframe src="${member}/dashboard"></iframe>`);
  assert.equal((await framed).status(), 403);

  // A form is a navigation, so it carries the login wherever a link does.
  await page.setContent(`<form method="post" enctype="text/plain" action="${member}${CONFIGURE}"><button>`);
  const posted = page.waitForResponse(member + CONFIGURE);
  await page.click("button");
  assert.equal((await posted).status(), 403);
  await page.waitForURL(member + CONFIGURE);

  await page.goto(site);
  await page.setContent(`<a href="${member}/dashboard">link</a>`);
  await page.click("a");
  await page.locator("#live", { hasText: /^live$/ }).waitFor();
}

/** Shows a foreign page whose name then leads to `origin`, as after DNS rebinding. */
async function rebind(page, origin) {
  const start = `http://page.test:${new URL(origin).port}/start`;
  await page.route(start, (route) => route.fulfill({ contentType: "text/html", body: "" }));
  await page.goto(start);
  await page.unroute(start);
}

async function sendAfterRebinding(page) {
  await rebind(page, member);
  const grpc = { "content-type": "application/grpc" };
  for (const headers of [{}, grpc, { range: "bytes=0-" }, { "accept-encoding": "gzip" }]) {
    for (const path of PAGES) {
      assert.equal(await statusOf(page, path, { headers }), 403, path);
    }
  }
  assert.equal(await statusOf(page, CONFIGURE, { method: "POST", body: FRAME, headers: grpc }), 403);
  assert.equal(await page.evaluate(async () => (await fetch("/livez")).text()), "");

  await rebind(page, redis);
  // The request line is a valid command.
  await statusOf(page, "/key", { method: "DEL" });
}

async function drive(browser, sitePort) {
  const open = async (options) => {
    const page = await browser.newPage(options);
    page.setDefaultTimeout(90_000);
    return page;
  };
  const pages = [await open()];
  if (token) {
    // The browser keeps the password of a URL like one from its prompt.
    await pages[0].goto(`https://admin:${token}@${memberAddress}/metrics`).catch(() => {});
    const files = { certPath: "certs/admin.crt", keyPath: "certs/admin.key" };
    const clientCertificates = [member, redis].map((origin) => ({ origin, ...files }));
    pages.push(await open({ clientCertificates, ignoreHTTPSErrors: true }));
  } else {
    await showDashboard(pages[0], `http://proxy.test:${new URL(member).port}`);
    await sendAfterRebinding(pages[0]);
  }
  for (const page of pages) {
    await showDashboard(page, member);
    // The second is another origin of the same site.
    for (const host of ["localhost", "127.0.0.1"]) {
      await sendFromOtherOrigin(page, `http://${host}:${sitePort}/`);
    }
  }
}

(async () => {
  const site = createServer((_, response) => response.setHeader("content-type", "text/html").end());
  await once(site.listen(0, "127.0.0.1"), "listening");
  const args = [
    "--disable-gpu",
    "--disable-quic",
    "--ignore-certificate-errors",
    "--host-resolver-rules=MAP *.test 127.0.0.1",
    // Not every browser keeps public sites away from local addresses.
    "--disable-features=LocalNetworkAccessChecks",
  ];
  const browser = await chromium.launch({ executablePath, args });
  await drive(browser, site.address().port).finally(() => browser.close());
  site.close();
})();
