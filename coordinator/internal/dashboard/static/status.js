// Derives what to show from the API's states and measurements.

/** @import { Address, Drain, Host, HostLoad, Report, Server } from "./types.js" */
/** @typedef {"good" | "safe" | "warn" | "bad" | "active" | "neutral"} Tone */
/** @typedef {{ label: string, tone: Tone }} Status */

const PAGE_BYTES = 4096;

/** @type {Record<string, Status>} */
const MIGRATION_STATES = {
  PENDING: { label: "Queued", tone: "active" },
  PREFLIGHT: { label: "Preflight", tone: "active" },
  PRECOPY: { label: "Pre-copy", tone: "active" },
  FROZEN: { label: "Frozen", tone: "active" },
  PREPARED: { label: "Prepared", tone: "active" },
  COMMITTED: { label: "Committed", tone: "active" },
  DONE: { label: "Done", tone: "good" },
  REHEARSED: { label: "Dry run", tone: "neutral" },
  REFUSED: { label: "Refused", tone: "warn" },
  ABORTED: { label: "Aborted", tone: "bad" },
  REVERTED: { label: "Reverted", tone: "bad" },
  LOST: { label: "Lost", tone: "bad" },
};

/** @type {Status} */
export const INCOMPLETE = { label: "Incomplete", tone: "bad" };

/** @type {(report: { state: string, incomplete?: boolean }) => Status} */
export const migrationStatus = ({ state, incomplete }) =>
  state === "DONE" && incomplete ? INCOMPLETE : (MIGRATION_STATES[state] ?? { label: state, tone: "neutral" });

/** @param {Report} report */
export const isRunning = (report) => migrationStatus(report).tone === "active";

/** @type {(drain: Drain) => Status} */
export const drainStatus = (drain) => {
  if (drain.state === "running") return { label: "Draining", tone: "active" };
  return drain.safe_to_reboot ? { label: "Safe to reboot", tone: "safe" } : { label: "Do not reboot", tone: "warn" };
};

/** @type {(host: Host, drain?: Drain) => Status} */
export const hostStatus = (host, drain) => {
  if (host.status === "left") return { label: "Left", tone: "neutral" };
  if (host.status !== "alive") return { label: "Down", tone: "bad" };
  if (host.cpus === 0) return { label: "Not responding", tone: "bad" };
  if (drain) return drainStatus(drain);
  return host.unschedulable ? { label: "Unschedulable", tone: "warn" } : { label: "Ready", tone: "good" };
};

/** @type {(address: Address) => Status} */
export const addressStatus = ({ leaving, route_error }) => {
  if (route_error) return { label: "Not routed", tone: "bad" };
  return leaving ? { label: "Being removed", tone: "warn" } : { label: "Assigned", tone: "good" };
};

/** @type {(server: Server, leader: string) => Status} */
export const serverStatus = ({ name, status, voter }, leader) => {
  if (name === leader) return { label: "Leader", tone: "active" };
  if (status === "alive") return voter ? { label: "Follower", tone: "good" } : { label: "Not voting", tone: "neutral" };
  if (status === "left") return { label: "Stopped", tone: "warn" };
  return status === "dead" ? { label: "Down", tone: "bad" } : { label: "Unknown", tone: "warn" };
};

/** @param {HostLoad} [load] */
export const cpuDemand = (load) => (load ? (load.running + load.waiting) / load.cpus : NaN);

/** @param {Host} host */
export const memoryUse = (host) => 1 - host.free_bytes / host.memory_bytes;

/** @type {(fraction: number) => Tone} */
export const loadTone = (fraction) => (fraction > 0.95 ? "bad" : fraction > 0.8 ? "warn" : "active");

/**
 * Returns the finished rounds and the current one, with rates in bytes per second.
 * Reports keep no dirty rate, so it is estimated from the pages left for the next round.
 * @param {Report} report
 */
export function roundsOf({ rounds, progress, state }) {
  const finished = rounds ?? [];
  const live = state === "PRECOPY" && progress && progress.round > (finished.at(-1)?.n ?? -1) ? progress : undefined;
  const rows = finished.map((round, i) => {
    const dirtied = finished[i + 1]?.pages ?? live?.round_pages;
    // In shorter rounds, the time between rounds would dominate the rates.
    const timed = round.ms >= 50 && !round.frozen;
    return {
      label: round.frozen ? "Frozen" : String(round.n),
      frozen: Boolean(round.frozen),
      pages: round.pages,
      copyRate: timed ? (round.bytes * 1000) / round.ms : null,
      dirtyRate: timed && dirtied !== undefined ? (dirtied * PAGE_BYTES * 1000) / round.ms : null,
    };
  });
  if (live) {
    rows.push({
      label: String(live.round),
      frozen: false,
      pages: live.round_sent,
      copyRate: live.rate_bytes,
      dirtyRate: live.dirty_rate_bytes || null,
    });
  }
  return rows;
}
