// Running and past migrations.

import { useState } from "../lib/hooks.js";
import { getMigrations } from "../api.js";
import { downtimeChart } from "../components/charts.js";
import { button, card, group, loaded, notice, pageHeader, stats } from "../components/elements.js";
import { migrationTable } from "../components/migrations.js";
import { bytes, count, duration, percentile, plural } from "../format.js";
import { usePoll } from "../resources.js";
import { isRunning } from "../status.js";

/** @import { Report } from "../types.js" */

const DEFAULT_LENGTH = 200;
const MAX_LENGTH = 1000;

/** @param {Report[]} reports */
function overview(reports) {
  if (reports.length === 0) return migrationTable(reports);
  /** @param {string[]} states */
  const inState = (...states) => reports.filter((report) => states.includes(report.state));
  const done = inState("DONE").filter((report) => !report.incomplete);
  const incomplete = inState("DONE").length - done.length;
  const measured = done.filter((report) => report.downtime_ms > 0);
  const downtimes = measured.map((report) => report.downtime_ms);
  const running = reports.filter(isRunning);
  return group(
    stats(
      ["Completed", count(done.length), `${bytes(done.reduce((sum, report) => sum + report.bytes, 0))} copied`],
      ["Median downtime", duration(percentile(downtimes, 0.5)), "Completed migrations"],
      ["95th percentile", duration(percentile(downtimes, 0.95)), `Longest: ${duration(percentile(downtimes, 1))}`],
      [
        "Aborted or reverted",
        count(inState("ABORTED", "REVERTED", "LOST").length),
        `${count(inState("REFUSED").length)} refused in preflight`,
      ],
    ),
    incomplete > 0 &&
      notice("bad", `${plural(incomplete, "migration")} lost state. Filter the history for "incomplete".`),
    running.length > 0 && card("In progress", null, migrationTable(running)),
    measured.length > 0 && card("Downtime", "One point per completed migration", downtimeChart(measured)),
    card("History", null, migrationTable(reports, true)),
  );
}

export function HistoryPage() {
  const [length, setLength] = useState(DEFAULT_LENGTH);
  const reports = usePoll(`migrations?last=${length}`, length === MAX_LENGTH ? 10_000 : 3000, getMigrations);
  const truncated = (reports.data?.length ?? 0) >= length;
  return group(
    pageHeader(
      "Migrations",
      truncated ? `The latest ${count(length)} migrations.` : "Running and past migrations.",
      truncated && length < MAX_LENGTH && button(`Show the latest ${count(MAX_LENGTH)}`, () => setLength(MAX_LENGTH)),
    ),
    loaded(reports, overview),
  );
}
