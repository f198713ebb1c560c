// Run by TestDashboardViewer, with a viewer's certificate.

import assert from "node:assert/strict";
import { test } from "node:test";
import { assertReadOnly, checkLayout, page, see, signIn, visit } from "./browser.js";

test("the sign-in URL is required, and its key leaves the address bar", async () => {
  await visit("hosts");
  await see("Sign in to Pagurus");
  await checkLayout("sign-in");
  await signIn();
  await see("host-a");
  assert.equal(new URL(page.url()).hash, "#/hosts");
});

test("a viewer cannot move a process", async () => {
  await visit("hosts/host-a");
  await assertReadOnly("host-a", 7);
  await checkLayout("viewer");
});

test("empty and unknown pages explain themselves", async () => {
  const messages = {
    hosts: "No service addresses",
    migrations: "No migrations yet",
    drains: "No drains",
    balancer: "No proposals",
    "hosts/host-b": "No processes",
    "hosts/missing": /missing/,
    "migrations/absent": /absent/,
    "hosts/../tokens": "Page not found",
  };
  for (const [route, message] of Object.entries(messages)) {
    await visit(route);
    await see(message);
  }
});
