// HTTP client for the coordinator's API.

/** @import { Identity, Migrations, Report } from "./types.js" */

const SESSION_KEY = "pagurus.session";

/** Streams send a keep-alive every ten seconds. */
export const TIMEOUT_MS = 30_000;

export class APIError extends Error {
  /**
   * @param {number} status The HTTP status, or 0 if there was no response.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
    this.transient = status === 0 || status === 503;
  }

  /** @param {unknown} error */
  static from(error) {
    return error instanceof APIError ? error : new APIError(0, 'No response. Is "migratectl ui" still running?');
  }
}

/** Moves the session key from a sign-in URL to storage, and reports whether there was one. */
export function signIn() {
  const key = /^#key=(\w+)/.exec(location.hash)?.[1];
  if (!key) return false;
  localStorage.setItem(SESSION_KEY, key);
  history.replaceState(null, "", "#/hosts");
  return true;
}

/**
 * @param {string} path Relative to /v1.
 * @param {RequestInit} init
 */
async function request(path, init) {
  const headers = new Headers(init.headers);
  const key = localStorage.getItem(SESSION_KEY);
  if (key) headers.set("Authorization", `Bearer ${key}`);
  const response = await fetch(`/v1/${path}`, { ...init, headers });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throw new APIError(response.status, [problem.detail ?? response.statusText, ...(problem.errors ?? [])].join(": "));
}

/**
 * @template T
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {Promise<T>}
 */
export async function get(path, signal) {
  return (await request(path, { signal })).json();
}

/**
 * @template T
 * @param {"POST" | "PUT" | "DELETE"} method
 * @param {string} path
 * @param {object} [body]
 * @returns {Promise<T>}
 */
export async function send(method, path, body) {
  const headers = { "Content-Type": "application/json" };
  return (await request(path, { method, headers, body: JSON.stringify(body) })).json();
}

/** @typedef {Identity & { canMove: boolean, canDrain: boolean }} Session */

/**
 * The permissions only select which controls to show. The coordinator enforces them.
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {Promise<Session>}
 */
export async function getSession(path, signal) {
  const response = await request(path, { signal });
  /** @type {Identity} */
  const identity = await response.json();
  const canMove = identity.role === "operator" && !response.headers.has("Pagurus-Read-Only");
  return { ...identity, canMove, canDrain: canMove && !identity.users };
}

/**
 * Returns all pages of a migration list, newest first.
 * @param {string} path Must have a query.
 * @param {AbortSignal} signal
 */
export async function getMigrations(path, signal) {
  /** @type {Migrations} */
  let page = await get(path, signal);
  const reports = page.migrations;
  while (page.next) {
    page = await get(`${path}&after=${page.next}`, signal);
    reports.push(...page.migrations);
  }
  return reports.reverse();
}

/**
 * Yields a migration's reports until the stream ends. EventSource cannot send the session key.
 * @param {string} id
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<Report>}
 */
export async function* watch(id, signal) {
  const { body } = await request(`migrations/${id}/watch`, { signal });
  if (!body) return;
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  for (let partial = ""; ;) {
    const silence = setTimeout(() => reader.cancel(), TIMEOUT_MS);
    const { value, done } = await reader.read().finally(() => clearTimeout(silence));
    if (done) return;
    const lines = (partial + value).split("\n");
    partial = lines.pop() ?? "";
    for (const line of lines) {
      if (line.startsWith("data:")) yield JSON.parse(line.slice("data:".length));
    }
  }
}
