// Starting a drain and showing its progress.

import { h } from "../lib/preact.js";
import { send } from "../api.js";
import { plural, timestamp } from "../format.js";
import { useAction } from "../resources.js";
import { INCOMPLETE, drainStatus } from "../status.js";
import {
  badge,
  button,
  card,
  errorNotice,
  findings,
  group,
  hostLink,
  migrationLink,
  notice,
  processName,
} from "./elements.js";
import { FormDialog, checkbox, numberField, optionFields, readOptions } from "./form.js";
import { table } from "./table.js";

/** @import { Session } from "../api.js" */
/** @import { Status } from "../status.js" */
/** @import { Drain, DrainedTree } from "../types.js" */

/** @param {{ host: string, onClose: () => void }} props */
export function DrainDialog({ host, onClose }) {
  const action = useAction();
  /** @param {FormData} form */
  const onSubmit = (form) =>
    action.run(async () => {
      await send("PUT", `drains/${host}`, {
        max_parallel: Number(form.get("parallel")),
        mark_only: form.has("mark_only"),
        options: readOptions(form),
      });
      onClose();
    });
  return h(
    FormDialog,
    { title: `Drain ${host}`, buttons: ["Start drain"], action, onSubmit, onClose },
    h(
      "p",
      { class: "muted" },
      "Marks the host unschedulable and migrates its processes. Blocked processes keep running on it.",
    ),
    numberField("Concurrent migrations", "parallel"),
    checkbox("Only mark the host unschedulable", "mark_only"),
    optionFields(),
  );
}

/**
 * In the order of the table: most urgent first.
 * @type {Record<string, Status>}
 */
const TREE_STATES = {
  lost: { label: "Lost", tone: "bad" },
  incomplete: INCOMPLETE,
  stays: { label: "Not moved", tone: "bad" },
  moving: { label: "Moving", tone: "active" },
  waiting: { label: "Waiting", tone: "neutral" },
  moved: { label: "Moved", tone: "good" },
};

/**
 * Returns a key of TREE_STATES. The API reports lost and incomplete trees as moved.
 * @param {DrainedTree} tree
 */
function treeState({ state, why, incomplete }) {
  if (state !== "moved") return state;
  return why ? "lost" : incomplete ? "incomplete" : state;
}

/** @type {(tree: DrainedTree) => Status} */
const treeStatus = (tree) =>
  tree.state === "stays" && tree.restartable
    ? { label: "Restartable", tone: "neutral" }
    : (TREE_STATES[treeState(tree)] ?? { label: tree.state, tone: "neutral" });

/** @param {DrainedTree} tree */
const treeName = (tree) => (tree.workload ? `${tree.workload} (${tree.pid})` : processName(tree));

/** @param {DrainedTree} tree */
const treeDescription = (tree) =>
  group(
    tree.migration ? migrationLink(tree.migration, treeName(tree)) : treeName(tree),
    tree.why ? h("p", { class: "muted" }, tree.why) : tree.to && group(" to ", hostLink(tree.to)),
  );

/** @param {DrainedTree[]} trees */
function treeProgress(trees) {
  const counted = trees.filter((tree) => !tree.restartable || tree.state !== "stays");
  /** @param {string} state */
  const inState = (state) => trees.filter((tree) => treeState(tree) === state);
  const damaged = inState("lost").length + inState("incomplete").length;
  const segments = ["moved", "incomplete", "lost", "stays", "moving"].map((state) =>
    h("span", {
      class: TREE_STATES[state]?.tone,
      style: {
        width: `${(100 * counted.filter((tree) => treeState(tree) === state).length) / (counted.length || 1)}%`,
      },
    }),
  );
  return group(
    damaged > 0 && notice("bad", `${plural(damaged, "process tree")} did not arrive intact. Check those services.`),
    h("p", null, `${inState("moved").length} of ${plural(counted.length, "process tree")} moved`),
    h("div", { class: "track" }, segments),
    table({
      noun: "process trees",
      items: Object.keys(TREE_STATES).flatMap(inState),
      id: (tree) => `${tree.pid}/${tree.migration}`,
      pageSize: 5,
      columns: [
        { title: "Process", class: "wrap", cell: treeDescription },
        {
          title: "State",
          class: "number",
          cell: (tree) => badge(treeStatus(tree)),
        },
      ],
    }),
  );
}

/** @param {Drain} drain */
function verdict({ remaining, safe_to_reboot, waiting }) {
  if (!remaining) return waiting && notice("active", `Waiting: ${waiting}`);
  if (remaining.error) return notice("warn", `Cannot tell what is left on the host: ${remaining.error}`);
  const addresses = remaining.addresses && ` It still owns ${remaining.addresses.join(", ")}.`;
  const restartable =
    remaining.restartable && ` A reboot stops ${remaining.restartable.join(", ")}, as a policy allows.`;
  if (safe_to_reboot) {
    const title = h("strong", null, "This host can be rebooted. ");
    return notice(
      "safe",
      title,
      "No workload depends on it, and its boot starts no second copy.",
      restartable,
      addresses,
    );
  }
  const dependents = [
    remaining.processes && plural(remaining.processes, "process", "processes"),
    remaining.connections && plural(remaining.connections, "forwarded connection"),
    remaining.streams && plural(remaining.streams, "relayed stream"),
  ].filter(Boolean);
  return group(
    dependents.length > 0 && notice("warn", `A reboot would end ${dependents.join(", ")}.`, addresses),
    findings("bad", remaining.blockers ?? null),
  );
}

/** @param {{ drain: Drain, session: Session }} props */
export function DrainCard({ drain, session }) {
  const { run, busy, error } = useAction();
  const undrain = () => run(() => send("DELETE", `drains/${drain.host}`));
  return card(
    group(h("span", null, "Drain of ", hostLink(drain.host)), badge(drainStatus(drain))),
    group(
      `Started ${timestamp(drain.since)} by ${drain.by}`,
      session.canDrain && button(drain.state === "running" ? "Cancel drain" : "Undrain", undrain, { busy }),
    ),
    errorNotice(error),
    drain.state === "expired" && notice("warn", "The deadline passed before the drain finished."),
    verdict(drain),
    drain.trees?.length ? treeProgress(drain.trees) : null,
  );
}
