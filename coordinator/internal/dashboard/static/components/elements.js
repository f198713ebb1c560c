// Stateless building blocks.

import { Fragment, h } from "../lib/preact.js";
import { percent, program } from "../format.js";
import { loadTone } from "../status.js";

/** @import { ComponentChildren as Content } from "../lib/preact.js" */
/** @import { Resource } from "../resources.js" */
/** @import { Status, Tone } from "../status.js" */
/** @import { Finding } from "../types.js" */

/** @param {Content[]} content */
export const group = (...content) => h(Fragment, null, ...content);

/** @param {Content[]} content */
export const row = (...content) => h("div", { class: "row" }, ...content);

/** @type {(title: Content, subtitle: Content, ...actions: Content[]) => Content} */
export const pageHeader = (title, subtitle, ...actions) =>
  h(
    "header",
    null,
    h("div", null, h("h1", { class: "row" }, title), h("p", { class: "muted" }, subtitle)),
    row(...actions),
  );

/** @type {(title: Content, aside: Content, ...content: Content[]) => Content} */
export const card = (title, aside, ...content) =>
  h(
    "section",
    { class: "card" },
    h("header", null, h("h2", { class: "row" }, title), h("div", { class: "row muted" }, aside)),
    ...content,
  );

/** @param {[label: string, value: string, detail: string][]} items */
export const stats = (...items) =>
  h(
    "dl",
    { class: "stats" },
    items.map(([label, value, detail]) =>
      h(
        "div",
        { class: "card" },
        h("dt", null, label),
        h("dd", { class: "value" }, value),
        h("dd", { class: "muted" }, detail),
      ),
    ),
  );

/** @param {Status} status */
export const badge = ({ label, tone }) => h("span", { class: `badge dot ${tone}` }, label);

/**
 * A busy button is not disabled, which would take the keyboard focus from it.
 * @type {(label: string, onClick: () => void, options?: { primary?: boolean, busy?: boolean }) => Content}
 */
export const button = (label, onClick, { primary, busy } = {}) =>
  h("button", { type: "button", class: primary ? "primary" : "", "aria-disabled": busy, onClick }, label);

/** @type {(tone: Tone, ...content: Content[]) => Content} */
export const notice = (tone, ...content) =>
  h("div", { class: `notice ${tone}`, role: tone === "bad" ? "alert" : "status" }, ...content);

/** @param {Error} [error] */
export const errorNotice = (error) => error && notice("bad", error.message);

/** @type {(title: string, ...advice: Content[]) => Content} */
export const empty = (title, ...advice) =>
  h("div", { class: "empty" }, h("h2", null, title), h("p", { class: "muted" }, ...advice));

/**
 * Renders a resource's data, error or loading state. The banner reports connection errors.
 * @template T
 * @param {Resource<T>} resource
 * @param {(data: T) => Content} view
 */
export function loaded({ data, error }, view) {
  if (data !== undefined) return group(!error?.transient && errorNotice(error), view(data));
  return group(errorNotice(error) ?? h("p", { class: "empty muted", role: "status" }, "Loading…"));
}

/** @param {number} fraction */
export function meter(fraction) {
  const fill = h("span", { class: loadTone(fraction), style: { width: percent(Math.min(fraction || 0, 1)) } });
  return h("span", { class: "meter" }, h("span", { class: "track" }, fill), h("span", null, percent(fraction)));
}

/** @param {string} name A host, or "any" if no destination was chosen. */
export const hostLink = (name) => (name === "any" ? "any host" : h("a", { href: `#/hosts/${name}` }, name));

/** @type {(id: string, content: Content) => Content} */
export const migrationLink = (id, content) => h("a", { href: `#/migrations/${id}` }, content);

/** @param {{ pid: number, command?: string }} process */
export const processName = ({ pid, command }) => `${program(command).slice(0, 40)} (${pid})`;

/** @param {Record<string, string>} labels */
export const labelTexts = (labels = {}) => Object.entries(labels).map(([key, value]) => `${key}=${value}`);

/** @param {Record<string, string>} [labels] */
export const labelChips = (labels) =>
  labels && row(labelTexts(labels).map((text) => h("code", { class: "chip" }, text)));

/**
 * Renders findings grouped by cause. Warnings that need no action are not highlighted.
 * @param {"bad" | "warn"} severity
 * @param {Finding[] | null} list
 */
export function findings(severity, list) {
  /** @type {Map<string, Finding & { similar: string[] }>} */
  const causes = new Map();
  for (const finding of list ?? []) {
    const key = `${finding.code} ${finding.hint}`;
    const cause = causes.get(key);
    if (cause) cause.similar.push(finding.detail);
    else causes.set(key, { ...finding, similar: [] });
  }
  return [...causes.values()].map(({ code, detail, hint, similar }) => {
    const informational = severity === "warn" && (hint === "no action needed" || (code === "recreated" && !hint));
    const more = similar.map((text) => h("p", null, text));
    return h(
      "div",
      { class: `finding ${informational ? "neutral" : severity}` },
      h("p", null, h("code", null, code), " ", detail),
      hint && h("p", { class: "muted" }, "Hint: ", hint),
      more.length > 0 && h("details", null, h("summary", null, `${more.length} more`), more),
    );
  });
}
