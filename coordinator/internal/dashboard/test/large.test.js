// Run by TestLargeCluster, with 1,000 simulated hosts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { button, checkLayout, page, processRow, rows, see, visit } from "./browser.js";

const { MARKUP } = process.env;

test("every page handles a large cluster", async () => {
  for (const [name, route, text] of [
    ["hosts", "hosts", "995 / 1,000"],
    ["host", "hosts/node-0000", "1–25 of 1,000 processes"],
    ["history", "migrations", "1–25 of 200 migrations"],
    ["migration", "migrations/m999", "Stop threads"],
    ["drains", "drains", "A reboot would end 12 forwarded connections"],
    ["balancer", "balancer", "is overloaded; benefit"],
  ]) {
    await visit(route);
    await see(text);
    await checkLayout(`1000-${name}`);
  }
});

test("a live migration shows its prediction and survives a broken stream", async () => {
  const done = await page.evaluate(async () => (await fetch("/v1/migrations/m999")).json());
  const progress = {
    round: 2,
    round_pages: 100_000,
    round_sent: 60_000,
    bytes: 2 ** 32,
    wire_bytes: 2 ** 32,
    rate_bytes: 800 * 2 ** 20,
    dirty_rate_bytes: 250 * 2 ** 20,
    estimate_ms: 170,
  };
  const running = {
    ...done,
    state: "PRECOPY",
    settled: false,
    rounds: done.rounds.slice(0, 2),
    phases_ms: {},
    progress,
  };
  let streamed = running;
  await page.route("**/v1/migrations/live", (route) => route.fulfill({ json: running }));
  await page.route("**/v1/migrations/live/watch", (route) =>
    route.fulfill({ body: `: comment\n\ndata: ${JSON.stringify(streamed)}\n\n` }),
  );
  await visit("migrations/live");
  for (const text of ["170 ms", "250 MiB/s", "Round 2: 60,000 of 100,000 pages"]) await see(text);
  await checkLayout("1000-migration-live");
  streamed = done;
  await see("Moved to");
});

test("tables page, sort and filter by keyboard", async () => {
  await visit("hosts");
  await see("1–25 of 1,000 hosts");
  await see("Down", rows("hosts").first());
  await button("Host").press("Enter");
  await see("node-0000", rows("hosts").first());
  await button("Next").first().press("Enter");
  await see("node-0025", rows("hosts").first());
  await page.keyboard.type("/RACK=r12");
  await see("1–25 of 40 hosts");
  await page.keyboard.type(" down");
  await see("No hosts match");
});

test("labels and command lines are text", async () => {
  await page.getByLabel("Filter hosts").fill("node-0999");
  await see(MARKUP);
  await visit("hosts/node-0000");
  await see(MARKUP, processRow(103));
  assert.equal(await page.locator("main img").count(), 0);
});

test("a repeated move keeps its idempotency key, and Escape restores the focus", async () => {
  const requests = [];
  await page.route("**/v1/migrations", (route) => {
    requests.push(route.request().postDataJSON());
    return route.fulfill({ status: 503, json: { detail: `failure ${requests.length}` } });
  });
  await button("Move…", processRow(100)).press("Enter");
  for (const attempt of [1, 2]) {
    await button("Move").press("Enter");
    await see(`failure ${attempt}`);
  }
  assert.ok(requests[0].key);
  assert.deepEqual(requests[1], { pid: 100, from: "node-0000", to: "any", options: {}, key: requests[0].key });
  await page.keyboard.press("Escape");
  await processRow(100).locator("button:focus").waitFor();
});

test("a container of a group moves with its group", async () => {
  await see("in project/shop", processRow(101));
  await button("Move…", processRow(101)).press("Enter");
  await see("Migrates project/shop from node-0000");
  const request = page.waitForRequest("**/v1/migrations");
  await button("Move").press("Enter");
  assert.deepEqual((await request).postDataJSON().options, { workloads: ["project/shop"] });
  await page.keyboard.press("Escape");
});

test("a check shows the storage plan, and takes its answers", async () => {
  const storage = [
    { path: "/srv/shop/uploads", class: "carried", reason: "a writable bind mount", measured: true, bytes: 2 ** 30 },
    { path: "/etc/localtime", class: "stays", reason: "the host's own", measured: false, bytes: 0 },
  ];
  await page.route("**/v1/check", (route) => route.fulfill({ json: { movable: true, storage } }));
  await button("Move…", processRow(101)).press("Enter");
  await page.locator("dialog summary").click();
  await page.getByLabel("Paths that stay").fill("/srv/my cache, /opt");
  const request = page.waitForRequest("**/v1/check");
  await button("Check").press("Enter");
  assert.deepEqual((await request).postDataJSON().options.leave_directories, ["/srv/my cache", "/opt"]);
  await see("GiB", rows("places").filter({ hasText: "a writable bind mount" }));
  await checkLayout("storage-plan");
  await page.keyboard.press("Escape");
});

test("the host list shows kernels, versions, service addresses and coordinators", async () => {
  await visit("hosts");
  await see("1–10 of 200 service addresses");
  await see("Not routed", rows("service addresses").filter({ hasText: "the hook route-update timed out" }));
  await see("Leader", rows("coordinators").filter({ hasText: "node-0010" }));
  await see("Down", rows("coordinators").filter({ hasText: "node-0012" }));
  await see("Tolerates no failure");
  await page.getByLabel("Filter hosts").fill("6.1.0-41");
  await see("1–25 of 495 hosts");
  await see("630bfb3", rows("hosts").filter({ hasText: "node-0001" }));
  const frame = page.getByRole("table", { name: "hosts", exact: true }).locator("..");
  assert.equal(await frame.evaluate((e) => e.scrollWidth - e.clientWidth), 0);
  await page.getByLabel("Filter hosts").fill("10.0.0.13/24");
  const owner = rows("hosts").filter({ hasText: "node-0015" });
  await see("6.1.0-41-amd64", owner);
  await see("1.0.0", owner);
  await visit("hosts/node-0000");
  await see("Linux 6.12.57+deb12-amd64 · Pagurus 1.0.0");
  await see("10.0.0.10/24");
  assert.equal(await rows("service addresses").count(), 1);
});

test("a host that is safe to reboot looks different from a ready one", async () => {
  await visit("hosts");
  const look = (label) =>
    rows("hosts")
      .getByText(label, { exact: true })
      .first()
      .evaluate((badge) => [getComputedStyle(badge).backgroundColor, getComputedStyle(badge).borderRadius]);
  const [safe, ready] = [await look("Safe to reboot"), await look("Ready")];
  safe.forEach((value, i) => assert.notEqual(value, ready[i]));
  await visit("drains");
  await see("A reboot stops unit exporter.service");
  await see("Restartable", rows("process trees").filter({ hasText: "unit/exporter.service" }));
  await see("systemctl disable db.service");
});

test("an incomplete migration never looks like a success", async () => {
  await visit("migrations");
  await see("1 migration lost state");
  await page.getByLabel("Filter migrations").fill("incomplete");
  await see("Incomplete", rows("migrations").filter({ hasText: "2998" }));
  await visit("migrations/m998");
  await see("Incomplete: lost during migration: a file");
  assert.equal(await page.getByText("Done", { exact: true }).count(), 0);
  await visit("drains");
  await see("2 process trees did not arrive intact");
  await see("1 of 3 process trees moved");
  await see("Incomplete", rows("process trees").filter({ hasText: "container/cache" }));
  await see("Lost", rows("process trees").filter({ hasText: "container/queue" }));
});

test("a lost connection withdraws the reboot verdict until it is back", async () => {
  await visit("hosts");
  const safe = page.getByText(/^Safe to reboot$/);
  await safe.waitFor();
  await page.context().setOffline(true);
  await see("Reconnecting");
  await safe.waitFor({ state: "detached" });
  await checkLayout("reconnecting");
  await page.context().setOffline(false);
  await safe.waitFor();
  await page.getByText("Reconnecting").waitFor({ state: "detached" });
});
