// The cluster overview.

import { h } from "../lib/preact.js";
import { getMigrations } from "../api.js";
import { addressesCard, coordinatorsCard } from "../components/cluster.js";
import {
  badge,
  card,
  empty,
  errorNotice,
  group,
  hostLink,
  labelChips,
  labelTexts,
  loaded,
  meter,
  pageHeader,
  stats,
} from "../components/elements.js";
import { migrationTable } from "../components/migrations.js";
import { table } from "../components/table.js";
import { UNKNOWN, bytes, count, percent, plural } from "../format.js";
import { useAddresses, useDrains, usePoll } from "../resources.js";
import { cpuDemand, hostStatus, loadTone, memoryUse } from "../status.js";

/** @import { Resource } from "../resources.js" */
/** @import { Status } from "../status.js" */
/** @import { Host, HostLoad, Servers } from "../types.js" */
/** @typedef {Host & { cpu: number, health: Status, services: string[] }} HostRow */

const HEAT_MAP_MIN_HOSTS = 26;

/** @param {HostRow[]} hosts */
function summary(hosts) {
  /** @param {(host: HostRow) => number | boolean} value */
  const sum = (value) => hosts.reduce((total, host) => total + (Number(value(host)) || 0), 0);
  const online = sum((host) => host.cpus > 0);
  const memory = sum((host) => host.memory_bytes);
  const used = memory - sum((host) => host.free_bytes);
  const demand = sum((host) => host.cpu * host.cpus) / sum((host) => host.cpu >= 0 && host.cpus);
  return stats(
    [
      "Hosts online",
      `${count(online)} / ${count(hosts.length)}`,
      online < hosts.length ? `${count(hosts.length - online)} not responding` : "All responding",
    ],
    [
      "CPU demand",
      percent(demand),
      `of ${plural(
        sum((host) => host.cpus),
        "CPU",
      )}`,
    ],
    ["Memory in use", percent(used / memory), `${bytes(used)} of ${bytes(memory)}`],
    ["Unschedulable", count(sum((host) => host.unschedulable)), "Draining or drained"],
  );
}

/**
 * The map is skipped by keyboards and screen readers; the table has the same data.
 * @param {HostRow[]} hosts
 */
function heatMap(hosts) {
  const cells = hosts.map((host) => {
    const drained = host.health.tone === "safe" ? "safe" : "neutral";
    const tone = Number.isNaN(host.cpu) ? "unknown" : host.unschedulable ? drained : loadTone(host.cpu);
    return h("a", {
      key: host.name,
      href: `#/hosts/${host.name}`,
      tabIndex: -1,
      class: tone,
      style: { "--strength": percent(tone === "active" ? 0.1 + host.cpu * 0.8 : 1) },
      title: `${host.name}: ${host.health.label}, CPU ${percent(host.cpu)}, memory ${percent(memoryUse(host))}`,
    });
  });
  const legend = {
    active: "Up to 80%",
    warn: "Over 80%",
    bad: "Over 95%",
    neutral: "Unschedulable",
    safe: "Can be rebooted",
    unknown: "No data",
  };
  return card(
    "CPU demand by host",
    Object.entries(legend).map(([tone, text]) => h("small", { class: `dot ${tone}` }, text)),
    h("div", { class: "heat-map", "aria-hidden": true }, cells),
  );
}

/** @param {HostRow} host */
const urgency = (host) => (host.health.tone === "bad" ? 2 : Number(host.unschedulable));

/** @param {HostRow[]} hosts */
const hostTable = (hosts) =>
  table({
    noun: "hosts",
    items: [...hosts].sort((a, b) => urgency(b) - urgency(a)),
    id: (host) => host.name,
    search: (host) => [
      host.name,
      host.address,
      host.health.label,
      host.kernel,
      host.agent,
      ...host.services,
      ...labelTexts(host.labels),
    ],
    columns: [
      { title: "Host", value: (host) => host.name, cell: (host) => hostLink(host.name) },
      { title: "Status", value: (host) => host.health.label, cell: (host) => badge(host.health) },
      { title: "CPU", value: (host) => host.cpu, cell: (host) => meter(host.cpu) },
      { title: "Memory", value: memoryUse, cell: (host) => meter(memoryUse(host)) },
      { title: "Kernel", class: "optional", value: (host) => host.kernel || UNKNOWN },
      {
        title: "Pagurus",
        class: "optional",
        value: (host) => host.agent || UNKNOWN,
        cell: (host) => h("span", { title: host.agent }, shortVersion(host.agent || UNKNOWN)),
      },
      {
        title: "Size",
        class: "optional",
        value: (host) => host.cpus,
        cell: (host) => (host.cpus ? `${plural(host.cpus, "CPU")}, ${bytes(host.memory_bytes)}` : UNKNOWN),
      },
      { title: "Address", class: "optional", value: (host) => host.address },
      { title: "Labels", class: "optional", cell: (host) => labelChips(host.labels) },
      { title: "Migrating", class: "number optional", value: (host) => host.migrations },
    ],
  });

/**
 * Returns the number of a release, or the commit of a development build.
 * @param {string} version
 */
function shortVersion(version) {
  return /\d{6}[-.]([0-9a-f]{7})[0-9a-f]*(?![-.\w])/.exec(version)?.[1] ?? version.replace(/ .*/, "");
}

/** @param {{ cluster: Resource<Servers> }} props */
export function HostsPage({ cluster }) {
  /** @type {Resource<{ hosts: Host[] }>} */
  const list = usePoll("hosts", 10_000);
  /** @type {Resource<{ hosts: HostLoad[] }>} */
  const load = usePoll("load?summary=true", 10_000);
  const recent = usePoll("migrations?last=5", 3000, getMigrations);
  const drains = new Map(useDrains().data?.map((drain) => [drain.host, drain]));
  const addresses = useAddresses();
  /** @type {Map<string, string[]>} */
  const services = new Map();
  for (const { host, address } of addresses.data ?? []) services.set(host, [...(services.get(host) ?? []), address]);
  const loads = new Map(load.data?.hosts.map((host) => [host.name, host]));
  return group(
    pageHeader("Hosts", "Select a host to see its processes, move one, or drain it."),
    !load.error?.transient && errorNotice(load.error),
    loaded(list, ({ hosts }) => {
      if (hosts.length === 0) return empty("No hosts", "A host appears here when its agent joins the cluster.");
      const rows = hosts.map((host) => ({
        ...host,
        cpu: cpuDemand(loads.get(host.name)),
        health: hostStatus(host, drains.get(host.name)),
        services: services.get(host.name) ?? [],
      }));
      return group(
        summary(rows),
        rows.length >= HEAT_MAP_MIN_HOSTS && heatMap(rows),
        h("section", { class: "card" }, hostTable(rows)),
        h("div", { class: "columns" }, addressesCard(addresses), coordinatorsCard(cluster)),
        card("Recent migrations", h("a", { href: "#/migrations" }, "View all"), loaded(recent, migrationTable)),
      );
    }),
  );
}
