// A host's processes and what blocks their migration.

import { h } from "../lib/preact.js";
import { useEffect, useRef, useState } from "../lib/hooks.js";
import { send } from "../api.js";
import { bytes, percent, program } from "../format.js";
import { useAction, usePoll } from "../resources.js";
import { badge, button, card, empty, errorNotice, findings, group, loaded, migrationLink } from "./elements.js";
import { MoveDialog } from "./move.js";
import { table } from "./table.js";

/** @import { Session } from "../api.js" */
/** @import { Resource } from "../resources.js" */
/** @import { Check, HostLoad, Process } from "../types.js" */
/** @import { Column } from "./table.js" */

/** @param {Process} process */
const identify = (process) => `${process.pid} ${process.command}`;

/** @param {Process} process */
const name = (process) => process.workload ?? program(process.command);

/** @param {Process} process */
const search = (process) => [process.pid, process.command, name(process), process.group ?? ""];

/**
 * Checks stop each process briefly, so they run only on request, and only while the page is open.
 * @param {string} host
 */
function useChecks(host) {
  const action = useAction();
  const [results, setResults] = useState(/** @type {Map<string, Check>} */ (new Map()));
  const open = useRef(true);
  useEffect(
    () => () => {
      open.current = false;
    },
    [],
  );
  const start = () =>
    action.run(async () => {
      const found = new Map();
      let after = 0;
      do {
        /** @type {{ processes: (Process & Check)[], next?: number }} */
        const page = await send("POST", `hosts/${host}/check`, { after });
        page.processes.forEach((process) => found.set(identify(process), process));
        setResults(new Map(found));
        after = page.next ?? 0;
      } while (after && open.current);
    });
  return { ...action, results, start };
}

/** @param {{ host: string, load?: HostLoad, session: Session }} props */
export function ProcessesCard({ host, load, session }) {
  /** @type {Resource<{ processes: Process[] | null }>} */
  const list = usePoll(`processes?host=${host}`, 2000);
  const checks = useChecks(host);
  const [target, setTarget] = useState(/** @type {Process | null} */ (null));
  const demand = new Map(load?.processes?.map((p) => [p.pid, p.running + p.waiting]));

  /** @param {Process} process */
  const description = (process) =>
    group(
      h("strong", { class: "clamp" }, name(process)),
      process.group && h("span", { class: "clamp muted" }, `in ${process.group}`),
      h("code", { class: "clamp muted", title: process.command }, process.command),
      findings("bad", checks.results.get(identify(process))?.blockers ?? null),
    );
  /** @param {Process} process */
  const status = (process) => {
    if (process.migration) return migrationLink(process.migration, badge({ label: "Migrating", tone: "active" }));
    const check = checks.results.get(identify(process));
    if (!check) return h("span", { class: "muted" }, "Not checked");
    return badge(check.movable ? { label: "Movable", tone: "good" } : { label: "Blocked", tone: "bad" });
  };
  /** @type {Column<Process>[]} */
  const columns = [
    { title: "PID", value: (p) => String(p.pid) },
    { title: "Command", class: "wrap", value: name, cell: description },
    { title: "Parent", class: "number optional", value: (p) => String(p.ppid) },
    { title: "UID", class: "number optional", value: (p) => String(p.uid) },
    {
      title: "CPU",
      class: "number optional",
      value: (p) => demand.get(p.pid) ?? 0,
      cell: (p) => percent(demand.get(p.pid) ?? NaN),
    },
    { title: "Memory", class: "number optional", value: (p) => p.resident_bytes, cell: (p) => bytes(p.resident_bytes) },
    { title: "Sockets", class: "number optional", value: (p) => p.sockets },
    { title: "Status", cell: status },
  ];
  if (session.canMove)
    columns.push({
      title: "Action",
      class: "number",
      cell: (p) => !p.migration && button("Move…", () => setTarget(p)),
    });

  return card(
    "Processes",
    session.canMove
      ? group(
          "A check pauses each process briefly.",
          button(checks.busy ? "Checking…" : "Check all", checks.start, checks),
        )
      : "Checking and moving need operator access.",
    errorNotice(checks.error),
    loaded(list, ({ processes }) =>
      processes?.length
        ? table({ noun: "processes", items: processes, columns, id: (p) => p.pid, search })
        : empty("No processes", "Processes that start on this host or migrate to it appear here."),
    ),
    target && h(MoveDialog, { target, onClose: () => setTarget(null) }),
  );
}
