// The balancer's settings and proposals.

import { h } from "../lib/preact.js";
import { useState } from "../lib/hooks.js";
import {
  badge,
  button,
  card,
  empty,
  group,
  hostLink,
  loaded,
  pageHeader,
  processName,
  stats,
} from "../components/elements.js";
import { MoveDialog } from "../components/move.js";
import { table } from "../components/table.js";
import { count, duration, percent } from "../format.js";
import { usePoll } from "../resources.js";

/** @import { Session } from "../api.js" */
/** @import { Column } from "../components/table.js" */
/** @import { Resource } from "../resources.js" */
/** @import { Balancing, HostNote, Proposal, Proposals, Shift } from "../types.js" */

/** @param {Shift} shift */
const effect = (shift) =>
  group(
    hostLink(shift.host),
    h("p", { class: "muted" }, `CPU ${percent(shift.cpu_before)} → ${percent(shift.cpu_after)}`),
    h("p", { class: "muted" }, `Memory ${percent(shift.memory_before)} → ${percent(shift.memory_after)}`),
  );

/**
 * @param {Proposal[] | null} proposals
 * @param {(proposal: Proposal) => void} [onMove]
 */
function proposalTable(proposals, onMove) {
  if (!proposals?.length) return empty("No proposals", "No host is overloaded, or no migration would help.");
  /** @type {Column<Proposal>[]} */
  const columns = [
    {
      title: "Process and reason",
      class: "wrap",
      cell: (p) =>
        group(
          h("strong", null, `${processName(p)} to ${p.to.host}`),
          h("p", null, p.why),
          p.waits && h("p", { class: "muted" }, `Waiting: ${p.waits}`),
        ),
    },
    { title: "From", class: "optional", cell: (p) => effect(p.from) },
    { title: "To", class: "optional", cell: (p) => effect(p.to) },
    {
      title: "Predicted",
      class: "optional",
      cell: (p) =>
        group(`${duration(p.downtime_ms)} downtime`, h("p", { class: "muted" }, `${duration(p.copy_ms)} to copy`)),
    },
  ];
  if (onMove) columns.push({ title: "Action", class: "number", cell: (p) => button("Move…", () => onMove(p)) });
  return table({ noun: "proposals", items: proposals, columns, id: (p) => `${p.from.host}/${p.pid}`, pageSize: 10 });
}

/** @param {HostNote[]} notes */
const noteTable = (notes) =>
  table({
    noun: "hosts",
    items: notes,
    id: (note) => note.host,
    pageSize: 10,
    columns: [
      { title: "Host", cell: (note) => hostLink(note.host) },
      { title: "Reason", class: "wrap", cell: (note) => note.why },
    ],
  });

/** @param {{ session: Session }} props */
export function BalancerPage({ session }) {
  /** @type {Resource<Balancing>} */
  const balancing = usePoll("balancing", 10_000);
  /** @type {Resource<Proposals>} */
  const plan = usePoll("balancing/proposals", 10_000);
  const [selected, select] = useState(/** @type {Proposal | null} */ (null));
  return loaded(balancing, (settings) =>
    group(
      pageHeader(
        group("Balancer", badge(settings.on ? { label: "On", tone: "good" } : { label: "Off", tone: "neutral" })),
        settings.on
          ? "Proposals are carried out automatically."
          : group("Proposals are advisory until you run ", h("code", null, "migratectl balance on"), "."),
      ),
      loaded(plan, ({ proposals, unhelped, budget_left }) =>
        group(
          stats(
            ["Proposals", count(proposals?.length ?? 0), "At the latest measurement"],
            ["Budget left", count(budget_left), `of ${count(settings.budget)} migrations per hour`],
            ["CPU threshold", percent(settings.cpu_threshold), "Demand per CPU"],
            ["Memory threshold", percent(settings.memory_threshold), "Share in use"],
          ),
          card(
            "Proposed migrations",
            "Most urgent first",
            proposalTable(proposals, session.canMove ? select : undefined),
          ),
          unhelped?.length
            ? card("Hosts without a proposal", "Overloaded or not reporting", noteTable(unhelped))
            : null,
        ),
      ),
      selected &&
        h(MoveDialog, {
          target: { ...selected, host: selected.from.host, to: selected.to.host, options: settings.options },
          onClose: () => select(null),
        }),
    ),
  );
}
