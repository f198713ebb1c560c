// A table with filtering, sorting and pages.

import { h } from "../lib/preact.js";
import { useState } from "../lib/hooks.js";
import { count } from "../format.js";
import { button, empty, group, row } from "./elements.js";

/** @import { ComponentChildren as Content, FunctionComponent } from "../lib/preact.js" */

/**
 * @template T
 * @typedef {object} Column
 * @property {string} title
 * @property {(item: T) => string | number} [value] Makes the column sortable, and is its default content.
 * @property {(item: T) => Content} [cell]
 * @property {string} [class] "number" aligns right, "wrap" allows line breaks, "optional" hides it on narrow screens.
 */

/**
 * @template T
 * @typedef {object} TableProps
 * @property {string} noun Plural name of the items.
 * @property {T[]} items
 * @property {Column<T>[]} columns
 * @property {(item: T) => string | number} id
 * @property {(item: T) => unknown[]} [search] Adds a filter box that matches these values.
 * @property {number} [pageSize]
 */

const collator = new Intl.Collator("en", { numeric: true });

/**
 * Sorts names in ascending order and numbers largest first.
 * @type {(a: string | number, b: string | number) => number}
 */
const compare = (a, b) =>
  typeof a === "number" && typeof b === "number" ? (b || 0) - (a || 0) : collator.compare(String(a), String(b));

/**
 * @template T
 * @param {TableProps<T>} props
 */
function Table({ noun, items, columns, id, search, pageSize = 25 }) {
  const [view, setView] = useState({ query: "", sortBy: "", direction: 1, page: 0 });
  const words = view.query.toLowerCase().split(/\s+/);
  const matches = items.filter((item) => {
    const text = search?.(item).join(" ").toLowerCase() ?? "";
    return words.every((word) => text.includes(word));
  });
  const sortValue = columns.find((column) => column.title === view.sortBy)?.value;
  if (sortValue) matches.sort((a, b) => view.direction * compare(sortValue(a), sortValue(b)));
  const numeric = matches[0] !== undefined && typeof sortValue?.(matches[0]) === "number";
  const order = numeric === view.direction > 0 ? "descending" : "ascending";
  const lastPage = Math.max(Math.ceil(matches.length / pageSize) - 1, 0);
  const page = Math.min(view.page, lastPage);
  const first = page * pageSize;
  const visible = matches.slice(first, first + pageSize);

  const headings = columns.map(({ title, value, class: className }) => {
    const sorted = title === view.sortBy;
    const sort = () => setView({ ...view, sortBy: title, direction: sorted ? -view.direction : 1, page: 0 });
    return h("th", { class: className, "aria-sort": sorted ? order : undefined }, value ? button(title, sort) : title);
  });
  const rows = visible.map((item) =>
    h(
      "tr",
      { key: id(item) },
      columns.map((column) => h("td", { class: column.class }, (column.cell ?? column.value)?.(item))),
    ),
  );
  /** @param {{ currentTarget: HTMLInputElement }} event */
  const onInput = (event) => setView({ ...view, query: event.currentTarget.value, page: 0 });

  return group(
    search &&
      h("input", { type: "search", "aria-label": `Filter ${noun}`, placeholder: `Filter ${noun} (press /)`, onInput }),
    rows.length === 0
      ? empty(`No ${noun} match`, "Change or clear the filter.")
      : h(
          "div",
          { class: "scroll" },
          h("table", { "aria-label": noun }, h("thead", null, h("tr", null, headings)), h("tbody", null, rows)),
        ),
    lastPage > 0 &&
      h(
        "footer",
        null,
        h(
          "span",
          { class: "muted" },
          `${count(first + 1)}–${count(first + rows.length)} of ${count(matches.length)} ${noun}`,
        ),
        row(
          button("Previous", () => setView({ ...view, page: Math.max(page - 1, 0) }), { busy: page === 0 }),
          button("Next", () => setView({ ...view, page: page + 1 }), { busy: page === lastPage }),
        ),
      ),
  );
}

/**
 * @template T
 * @param {TableProps<T>} props
 */
export const table = (props) => h(/** @type {FunctionComponent<TableProps<T>>} */ (Table), props);
