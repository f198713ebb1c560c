// Hooks that keep API data current. Lists are polled: a browser opens only six
// connections to a host, so a stream for each list would stall the second tab.

import { useEffect, useState } from "./lib/hooks.js";
import { APIError, TIMEOUT_MS, get, watch } from "./api.js";

/** @import { Address, Drain, Report } from "./types.js" */

/**
 * After a failure, data holds the last successful response.
 * @template T
 * @typedef {{ data?: T, error?: APIError }} Resource
 */

const RETRY_MS = 2000;
const REFRESH = "pagurus:refresh";

/**
 * Calls load repeatedly while the tab is visible, and at once after an action.
 * @template T
 * @param {string} key
 * @param {number} intervalMS
 * @param {(signal: AbortSignal, publish: (data: T) => void) => Promise<void>} load
 * @returns {Resource<T>}
 */
function useResource(key, intervalMS, load) {
  const [resource, setResource] = useState(/** @type {Resource<T>} */ ({}));
  useEffect(() => {
    let controller = new AbortController();
    let timer = 0;
    const stop = () => {
      controller.abort();
      clearTimeout(timer);
    };
    const refresh = async () => {
      stop();
      if (document.hidden) return;
      controller = new AbortController();
      const { signal } = controller;
      let delay = intervalMS;
      try {
        await load(signal, (data) => setResource({ data }));
      } catch (cause) {
        const error = APIError.from(cause);
        if (!signal.aborted) setResource(({ data }) => ({ data, error }));
        if (error.transient) delay = RETRY_MS;
      }
      if (!signal.aborted) timer = setTimeout(refresh, delay);
    };
    const events = [REFRESH, "visibilitychange"];
    events.forEach((name) => document.addEventListener(name, refresh));
    refresh();
    return () => {
      events.forEach((name) => document.removeEventListener(name, refresh));
      stop();
    };
  }, [key]);
  return resource;
}

/**
 * @template T
 * @param {string} path
 * @param {number} intervalMS
 * @param {(path: string, signal: AbortSignal) => Promise<T>} [fetcher]
 * @returns {Resource<T>}
 */
export function usePoll(path, intervalMS, fetcher = get) {
  return useResource(path, intervalMS, async (signal, publish) => {
    publish(await fetcher(path, AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)])));
  });
}

/**
 * Drops its data after a failure, because a stale "safe to reboot" is dangerous.
 * @returns {Resource<Drain[]>}
 */
export function useDrains() {
  /** @type {Resource<{ drains: Drain[] | null }>} */
  const { data, error } = usePoll("drains", 3000);
  return error ? { error } : { data: data && (data.drains ?? []) };
}

/** @returns {Resource<Address[]>} */
export function useAddresses() {
  /** @type {Resource<{ addresses: Address[] | null }>} */
  const { data, error } = usePoll("addresses", 5000);
  return { data: data && (data.addresses ?? []), error };
}

/**
 * Streams a running migration and polls a settled one, whose forwarded connections still change.
 * @param {string} id
 * @returns {Resource<Report>}
 */
export function useMigration(id) {
  return useResource(id, RETRY_MS, async (signal, publish) => {
    /** @type {Report} */
    const current = await get(`migrations/${id}`, signal);
    publish(current);
    if (current.settled) return;
    for await (const report of watch(id, signal)) publish(report);
  });
}

/** Tracks a request that the user started, and refreshes all resources after it. */
export function useAction() {
  const [state, setState] = useState(/** @type {{ busy?: boolean, error?: APIError }} */ ({}));
  /** @param {() => Promise<unknown>} action */
  const run = async (action) => {
    if (state.busy) return;
    setState({ busy: true });
    try {
      await action();
      setState({});
    } catch (cause) {
      setState({ error: APIError.from(cause) });
    }
    document.dispatchEvent(new Event(REFRESH));
  };
  return { ...state, run };
}
