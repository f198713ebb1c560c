// Text for numbers, sizes and times.

export const UNKNOWN = "–";

export const count = new Intl.NumberFormat("en", { maximumFractionDigits: 0 }).format;

/** @param {number} n */
const rounded = (n) => (n < 10 ? String(Number(n.toFixed(1))) : count(n));

/** @type {(n: number, one: string, many?: string) => string} */
export const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;

/** @param {number} fraction NaN if unknown. */
export const percent = (fraction) => (Number.isFinite(fraction) ? `${count(fraction * 100)}%` : UNKNOWN);

/** @param {number} n */
export function bytes(n) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(n, 1)) / 10), units.length - 1);
  return `${rounded(n / 1024 ** power)} ${units[power]}`;
}

/** @param {number | undefined} ms The API reports 0 for a time that was not measured. */
export function duration(ms) {
  if (!ms) return UNKNOWN;
  if (ms < 0.1) return "<0.1 ms";
  if (ms < 1000) return `${rounded(ms)} ms`;
  return ms < 120_000 ? `${rounded(ms / 1000)} s` : `${rounded(ms / 60_000)} min`;
}

const dates = new Intl.DateTimeFormat("en", {
  month: "short",
  day: "numeric",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  hourCycle: "h23",
});

/** @param {string | number} time */
export const timestamp = (time) => dates.format(new Date(time));

/** Returns the program name of a command line. */
export const program = (command = "") => command.split(" ")[0]?.split("/").pop()?.replace(/:$/, "") || "process";

/**
 * Returns the nearest-rank percentile.
 * @param {number[]} values
 * @param {number} fraction
 */
export const percentile = (values, fraction) =>
  [...values].sort((a, b) => a - b)[Math.ceil(values.length * fraction) - 1];
