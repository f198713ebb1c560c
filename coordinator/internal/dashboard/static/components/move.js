// The dialog that checks and moves a process.

import { h } from "../lib/preact.js";
import { useRef, useState } from "../lib/hooks.js";
import { send } from "../api.js";
import { bytes, plural } from "../format.js";
import { useAction, usePoll } from "../resources.js";
import { errorNotice, findings, group, notice, processName } from "./elements.js";
import { FormDialog, checkbox, optionFields, readOptions, selectField } from "./form.js";
import { table } from "./table.js";

/** @import { Resource } from "../resources.js" */
/** @import { Check, DataPlace, Host, Options, Report } from "../types.js" */
/**
 * @typedef {object} MoveTarget
 * @property {number} pid
 * @property {string} command
 * @property {string} host
 * @property {string} [workload]
 * @property {string} [group]
 * @property {string} [to]
 * @property {Options} [options]
 */

/** @param {DataPlace[]} places */
const storageTable = (places) =>
  table({
    noun: "places",
    items: places,
    id: (p) => `${p.class} ${p.path} ${p.reason}`,
    pageSize: 10,
    columns: [
      { title: "Data", value: (p) => p.class, cell: (p) => p.class },
      { title: "Path", class: "wrap", value: (p) => p.path, cell: (p) => p.path },
      { title: "Size", class: "number", value: (p) => p.bytes, cell: (p) => (p.measured ? bytes(p.bytes) : "") },
      { title: "Reason", class: "wrap", value: (p) => p.reason, cell: (p) => p.reason },
    ],
  });

/** @param {Check} check */
function checkResult({ movable, blockers, warnings, tree, placement, storage }) {
  const chosen = placement?.find((candidate) => candidate.chosen);
  const summary = `${plural(tree?.length ?? 1, "process", "processes")} can be migrated${chosen ? ` to ${chosen.host}` : ""}.`;
  return group(
    movable ? notice("good", summary) : notice("bad", "Migration is blocked."),
    findings("bad", blockers),
    findings("warn", warnings),
    storage && storageTable(storage),
  );
}

/** @param {{ source: string }} props */
function DestinationField({ source }) {
  /** @type {Resource<{ hosts: Host[] }>} */
  const { data, error } = usePoll("hosts", 60_000);
  // The choices are fixed once loaded. Removing the selected one would silently select another.
  const choices = useRef(/** @type {[string, string][] | undefined} */ (undefined));
  choices.current ??= data?.hosts
    .filter((host) => host.name !== source && host.status === "alive" && !host.unschedulable)
    .map((host) => [host.name, `${host.name} (${bytes(host.free_bytes)} free)`]);
  return group(
    selectField("Destination", "to", [["any", "Best available host"], ...(choices.current ?? [])]),
    !data && errorNotice(error),
  );
}

/** @param {{ target: MoveTarget, onClose: () => void }} props */
export function MoveDialog({ target, onClose }) {
  const action = useAction();
  const workload = target.group ?? target.workload;
  // The idempotency key changes with the form, so a retry after a lost response starts no second migration.
  const [key, setKey] = useState(() => crypto.randomUUID());
  const [checked, setChecked] = useState(/** @type {{ key: string, result: Check } | null} */ (null));

  /** @type {(form: FormData, pressed: string) => Promise<void>} */
  const onSubmit = (form, pressed) =>
    action.run(async () => {
      const request = {
        pid: target.pid,
        from: target.host,
        to: form.get("to"),
        options: { ...(workload && { workloads: [workload] }), ...target.options, ...readOptions(form) },
      };
      setChecked(null);
      if (pressed !== "Move") return setChecked({ key, result: await send("POST", "check", request) });
      /** @type {Report} */
      const report = await send("POST", "migrations", { ...request, key });
      location.hash = `#/migrations/${report.id}`;
    });
  const onInput = () => setKey(crypto.randomUUID());

  return h(
    FormDialog,
    { title: `Move ${processName(target)}`, buttons: ["Check", "Move"], action, onSubmit, onInput, onClose },
    h("p", { class: "muted" }, `Migrates ${workload ?? "this process tree"} from ${target.host}.`),
    h("code", { class: "command" }, target.command),
    target.to
      ? selectField("Destination", "to", [[target.to, target.to]])
      : h(DestinationField, { source: target.host }),
    optionFields(
      h("label", null, "Addresses (--with-address)", h("input", { name: "with_addresses" })),
      h("label", null, "Paths to carry (--carry-directory)", h("input", { name: "carry_directories" })),
      h("label", null, "Paths that stay (--leave-directory)", h("input", { name: "leave_directories" })),
      workload?.startsWith("unit/") && checkbox("Start at boot there (--transfer-boot)", "transfer_boot"),
      checkbox("Dry run: freeze and copy, then resume on the source", "rehearse"),
    ),
    checked?.key === key && checkResult(checked.result),
  );
}
