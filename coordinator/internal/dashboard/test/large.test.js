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

test("tables page, sort and filter by keyboard", async () => {
  await visit("hosts");
  await see("1–25 of 1,000 hosts");
  await button("Next").press("Enter");
  await see("node-0025", rows("hosts").first());
  await button("Status").press("Enter");
  await see("Down", rows("hosts").first());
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
