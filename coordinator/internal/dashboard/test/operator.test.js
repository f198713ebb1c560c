// Run by TestDashboard in e2e, on a lab. Each test continues from the one before.

import assert from "node:assert/strict";
import { test } from "node:test";
import { assertReadOnly, button, checkLayout, page, processRow, rows, see, signIn, visit } from "./browser.js";

const { MOVABLE_PID, BLOCKED_PID, READ_ONLY_URL } = process.env;

async function openMoveDialog(pid, bandwidth = "") {
  await visit("hosts/host-a");
  await button("Move…", processRow(pid)).click();
  await page.getByLabel("Destination").selectOption("host-b");
  await page.getByText("Options").click();
  await page.getByLabel("Bandwidth limit").fill(bandwidth);
}

async function drain(host) {
  await visit(`hosts/${host}`);
  await page.getByRole("heading", { name: host, level: 1 }).waitFor();
  await button("Drain…").click();
  await button("Start drain").click();
}

test("a read-only session cannot move a process", async () => {
  await page.goto(READ_ONLY_URL);
  await page.getByRole("link", { name: "host-a" }).click();
  await assertReadOnly("host-a", MOVABLE_PID);
});

test("a check shows what blocks each process", async () => {
  await signIn();
  await page.getByRole("link", { name: "host-a" }).click();
  await button("Check all").click();
  await see("Movable", processRow(MOVABLE_PID));
  await see("namespace", processRow(BLOCKED_PID));
  assert.equal(await processRow(BLOCKED_PID).locator(".finding").count(), 1, "one cause for all threads");
  await checkLayout("3-host");
});

test("a blocked process is refused", async () => {
  await openMoveDialog(BLOCKED_PID);
  await button("Move").click();
  await see("Nothing was changed");
  await checkLayout("3-migration-refused");
});

test("a running migration shows progress and can be cancelled", async () => {
  // At this limit, the first round outlasts the test's timeout.
  await openMoveDialog(MOVABLE_PID, "0.1");
  await button("Move").click();
  await see(/Round 0: [1-9][\d,]* of [1-9]/);
  await page.getByRole("img", { name: /Pages per round: [1-9]/ }).waitFor();
  await checkLayout("3-migration-live");
  await button("Cancel migration").click();
  await see("The process was not moved from host-a");
});

test("a moved process arrives", async () => {
  await openMoveDialog(MOVABLE_PID, "8");
  await button("Check").click();
  await see("1 process can be migrated");
  await checkLayout("3-move");
  await button("Move").click();
  await see(`Moved to host-b as PID ${MOVABLE_PID}`);
  await see("Stop threads");
  await checkLayout("3-migration");
  await page.getByRole("link", { name: "host-b" }).first().click();
  await processRow(MOVABLE_PID).waitFor();
});

test("only an empty host is safe to reboot", async () => {
  await drain("host-a");
  await see("A reboot would end 1 process");
  await drain("host-b");
  await see(/^Safe to reboot$/);
  await visit("drains");
  await see("Drain of host-a");
  await checkLayout("3-drains");
  await button("Undrain").first().click();
  await page.getByText("Drain of host-a").waitFor({ state: "detached" });
});

test("the other pages show the result", async () => {
  await visit("migrations");
  await see("Median downtime");
  assert.equal(await rows("migrations").filter({ hasText: "Done" }).count(), 2);
  await checkLayout("3-history");
  await visit("balancer");
  await see("Budget left");
  await checkLayout("3-balancer");
  await visit("hosts");
  await see(/^Safe to reboot$/);
  await checkLayout("3-hosts");
});
