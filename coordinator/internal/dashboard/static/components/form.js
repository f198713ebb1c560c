// Modal forms, and the migration options that move and drain share.

import { h } from "../lib/preact.js";
import { useLayoutEffect, useRef } from "../lib/hooks.js";
import { button, errorNotice, row } from "./elements.js";

/** @import { ComponentChildren as Content } from "../lib/preact.js" */
/** @import { Options } from "../types.js" */

/**
 * @param {object} props
 * @param {string} props.title
 * @param {string[]} props.buttons Submit buttons. Enter presses the first, and the last is the primary one.
 * @param {{ busy?: boolean, error?: Error }} props.action
 * @param {(form: FormData, pressed: string) => void} props.onSubmit
 * @param {() => void} props.onClose
 * @param {() => void} [props.onInput]
 * @param {Content} [props.children]
 */
export function FormDialog({ title, buttons, action, onSubmit, onClose, onInput, children }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => dialog.current?.showModal(), []);
  /** @param {SubmitEvent} event */
  const submit = (event) => {
    event.preventDefault();
    onSubmit(new FormData(/** @type {HTMLFormElement} */ (event.target)), event.submitter?.textContent ?? "");
  };
  const submitButtons = buttons.map((label) =>
    h("button", { class: label === buttons.at(-1) ? "primary" : "", "aria-disabled": action.busy }, label),
  );
  return h(
    "dialog",
    { ref: dialog, "aria-label": title, onClose },
    h(
      "form",
      { onSubmit: submit, onInput },
      h("h2", null, title),
      children,
      errorNotice(action.error),
      h(
        "footer",
        null,
        button("Close", () => dialog.current?.close()),
        row(submitButtons),
      ),
    ),
  );
}

/** @type {(label: string, name: string, choices: [value: string, text: string][]) => Content} */
export const selectField = (label, name, choices) =>
  h(
    "label",
    null,
    label,
    h(
      "select",
      { name },
      choices.map(([value, text]) => h("option", { key: value, value }, text)),
    ),
  );

/** @type {(label: string, name: string, step?: number) => Content} */
export const numberField = (label, name, step = 1) =>
  h("label", null, label, h("input", { type: "number", name, placeholder: "Default", min: step, step }));

/** @type {(label: string, name: string) => Content} */
export const checkbox = (label, name) =>
  h("label", { class: "checkbox" }, h("input", { type: "checkbox", name }), label);

/**
 * Labels name the migratectl flags, because hints refer to them.
 * @param {Content[]} extra
 */
export const optionFields = (...extra) =>
  h(
    "details",
    null,
    h("summary", null, "Options"),
    h(
      "div",
      { class: "fields" },
      numberField("Downtime target (ms)", "downtime"),
      numberField("Bandwidth limit (MiB/s)", "bandwidth", 0.1),
      selectField("PID namespace (--pids)", "pids", [
        ["", "Default"],
        ["auto", "Auto: private on conflict"],
        ["private", "Private"],
      ]),
      selectField("Standard streams (--stdio)", "stdio", [
        ["", "Default"],
        ["detach", "Detach to a log file"],
        ["refuse", "Refuse"],
      ]),
      selectField("Copy files (--carry-files)", "carry_files", [
        ["", "Default"],
        ["missing", "Missing files"],
        ["overwrite", "Overwrite differing files"],
      ]),
      selectField("Memory transfer (--mode)", "mode", [
        ["", "Default"],
        ["pre-copy", "Pre-copy"],
        ["hybrid", "Hybrid: lost if the source fails"],
        ["post-copy", "Post-copy: lost if the source fails"],
      ]),
      numberField("Throttle limit in % (--max-throttle)", "max_throttle"),
      h("label", null, "Codes to accept (--accept)", h("input", { name: "accept" })),
      ...extra,
      checkbox("Keep data that is in the way under another name (--set-aside)", "set_aside"),
      checkbox("Slow a write-heavy process (--auto-converge)", "auto_converge"),
      checkbox("Accept a degraded restore (--allow-degraded)", "allow_degraded"),
      checkbox("Reset connections instead of forwarding (--drop-connections)", "drop_connections"),
    ),
  );

/**
 * Returns only the options that were set, so that policies and defaults apply to the rest.
 * @param {FormData} form
 * @returns {Options}
 */
export function readOptions(form) {
  /** @param {string} name */
  const text = (name) => String(form.get(name) ?? "");
  /** @param {string} name */
  const paths = (name) => text(name).match(/[^\s,]([^,]*[^\s,])?/g) ?? undefined;
  /** @type {Options} */
  const options = {
    max_downtime_ns: Number(text("downtime")) * 1e6,
    bandwidth_bytes: Math.round(Number(text("bandwidth")) * 2 ** 20),
    pids: text("pids"),
    stdio: text("stdio"),
    carry_files: text("carry_files") || (paths("carry_directories") && "missing"),
    carry_directories: paths("carry_directories"),
    leave_directories: paths("leave_directories"),
    set_aside: form.has("set_aside"),
    with_addresses: text("with_addresses").match(/[^\s,]+/g) ?? undefined,
    mode: text("mode"),
    auto_converge: form.has("auto_converge"),
    max_throttle: Number(text("max_throttle")),
    accept: text("accept").match(/[^\s,]+/g) ?? undefined,
    allow_degraded: form.has("allow_degraded"),
    drop_connections: form.has("drop_connections"),
    rehearse: form.has("rehearse"),
    transfer_boot: form.has("transfer_boot"),
  };
  return Object.fromEntries(Object.entries(options).filter(([, value]) => value));
}
