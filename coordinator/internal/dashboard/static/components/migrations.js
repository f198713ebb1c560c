// The migration table that several pages share.

import { UNKNOWN, bytes, duration, timestamp } from "../format.js";
import { migrationStatus } from "../status.js";
import { badge, empty, hostLink, migrationLink, processName } from "./elements.js";
import { table } from "./table.js";

/** @import { Report } from "../types.js" */

/** @param {Report} report */
const copied = (report) => report.progress?.bytes ?? report.bytes;

/**
 * @param {Report[]} reports
 * @param {boolean} [searchable]
 */
export function migrationTable(reports, searchable) {
  if (reports.length === 0)
    return empty("No migrations yet", "To start one, open a host and move one of its processes.");
  return table({
    noun: "migrations",
    items: reports,
    id: (r) => r.id,
    search: searchable ? (r) => [r.id, r.pid, r.command, r.from, r.to, r.by, migrationStatus(r).label] : undefined,
    columns: [
      { title: "Process", value: processName, cell: (r) => migrationLink(r.id, processName(r)) },
      { title: "State", value: (r) => migrationStatus(r).label, cell: (r) => badge(migrationStatus(r)) },
      { title: "From", class: "optional", value: (r) => r.from, cell: (r) => hostLink(r.from) },
      { title: "To", class: "optional", value: (r) => r.to, cell: (r) => hostLink(r.to) },
      { title: "Downtime", class: "number", value: (r) => r.downtime_ms, cell: (r) => duration(r.downtime_ms) },
      { title: "Duration", class: "number optional", value: (r) => r.total_ms, cell: (r) => duration(r.total_ms) },
      {
        title: "Copied",
        class: "number optional",
        value: copied,
        cell: (r) => (copied(r) ? bytes(copied(r)) : UNKNOWN),
      },
      {
        title: "Started",
        class: "number optional",
        value: (r) => Date.parse(r.created),
        cell: (r) => timestamp(r.created),
      },
    ],
  });
}
