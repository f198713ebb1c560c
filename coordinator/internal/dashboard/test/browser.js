// Starts Chromium for a test file. Package browsertest sets the environment.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, afterEach } from "node:test";
import { chromium } from "playwright-core";

const { CHROMIUM, SCREENSHOTS, SIGN_IN_URL, TIMEOUT_MS } = process.env;
const DESKTOP = { width: 1280, height: 800 };
const PHONE = { width: 390, height: 800 };

const browser = await chromium.launch({
  executablePath: CHROMIUM,
  args: [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    // The dashboard must work offline.
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  ],
});

export const page = await browser.newPage({ viewport: DESKTOP });
page.setDefaultTimeout(Number(TIMEOUT_MS));

// Exceptions and content security policy violations fail the test. HTTP errors are expected.
const errors = [];
page.on("pageerror", (error) => errors.push(error.stack));
page.on("console", (message) => {
  if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) errors.push(message.text());
});
afterEach(() => assert.deepEqual(errors.splice(0), []));
after(() => browser.close());

export const signIn = () => page.goto(SIGN_IN_URL);
export const visit = (route) => page.goto(new URL(`#/${route}`, SIGN_IN_URL).href);
export const see = (text, within = page) => within.getByText(text).first().waitFor();
export const button = (name, within = page) => within.getByRole("button", { name, exact: true });
export const rows = (table) => page.locator(`table[aria-label="${table}"] tbody tr`);
export const processRow = (pid) => rows("processes").filter({ has: page.locator(`td:first-child:text-is("${pid}")`) });

/** Asserts that the open host page offers no actions, and that the session's key cannot move a process. */
export async function assertReadOnly(host, pid) {
  await processRow(pid).waitFor();
  await see("read-only");
  assert.equal(await page.getByRole("button", { name: /Move|Check|drain/i }).count(), 0);
  const status = await page.evaluate(
    async (request) => {
      const { send } = await import("/ui/api.js");
      return send("POST", "migrations", request).catch((error) => error.status);
    },
    { pid: Number(pid), from: host, to: "any" },
  );
  assert.equal(status, 403);
}

/** Checks that the page fits a desktop and a phone, and saves screenshots if SCREENSHOTS names a directory. */
export async function checkLayout(name) {
  for (const [suffix, viewport, colorScheme] of [
    ["-phone", PHONE, "dark"],
    ["", DESKTOP, "light"],
  ]) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    await page.waitForFunction(() => document.documentElement.scrollWidth <= innerWidth);
    if (SCREENSHOTS) await page.screenshot({ path: join(SCREENSHOTS, `${name}${suffix}.png`), fullPage: true });
  }
}
