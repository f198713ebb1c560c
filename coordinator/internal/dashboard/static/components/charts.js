// Charts, drawn by Chart.js in the style sheet's colours.

import { h } from "../lib/preact.js";
import { useLayoutEffect, useRef } from "../lib/hooks.js";
import { bytes, count, duration, timestamp } from "../format.js";
import { processName } from "./elements.js";

/** @import { ChartConfiguration } from "chart.js" */
/** @import { roundsOf } from "../status.js" */
/** @import { Report } from "../types.js" */

/** @type {typeof import("chart.js").Chart} */
const Chart = Reflect.get(window, "Chart");
Chart.defaults.animation = false;
Chart.defaults.maintainAspectRatio = false;
Chart.defaults.locale = "en";
Chart.defaults.font.family = getComputedStyle(document.body).fontFamily;

const MIB = 1 << 20;
const darkMode = matchMedia("(prefers-color-scheme: dark)");

/** @param {string} name */
const color = (name) => getComputedStyle(document.body).getPropertyValue(`--${name}`);

/** @type {(title: string, gridLines: boolean, format?: (value: number) => string) => Record<string, object>} */
const axis = (title, gridLines, format) => ({
  title: { display: title !== "", text: title, color: color("muted") },
  grid: { display: gridLines, color: color("line") },
  border: { display: false },
  ticks: {
    color: color("muted"),
    maxRotation: 0,
    autoSkipPadding: 16,
    maxTicksLimit: format ? 6 : 16,
    ...(format && { callback: format }),
  },
});

/**
 * Returns an axis with ticks at whole minutes or hours. Chart.js's own time scale needs a date library.
 * @param {number} first
 * @param {number} last
 * @returns {object}
 */
function timeAxis(first, last) {
  const needed = (last - first) / 60_000 / 6;
  const step =
    60_000 * ([1, 5, 15, 60, 180, 360].find((minutes) => minutes >= needed) ?? Math.ceil(needed / 1440) * 1440);
  const base = axis("", false, (time) => timestamp(time).replace(/:00$/, ""));
  return {
    ...base,
    min: Math.floor(first / step) * step,
    max: Math.ceil((last + 1) / step) * step,
    ticks: { ...base.ticks, stepSize: step, maxTicksLimit: 9, align: "inner" },
  };
}

/** @param {{ description: string, configure: () => ChartConfiguration }} props */
function Canvas({ description, configure }) {
  const canvas = useRef(/** @type {HTMLCanvasElement | null} */ (null));
  const chart = useRef(/** @type {import("chart.js").Chart | null} */ (null));
  useLayoutEffect(() => {
    const draw = () => {
      const config = configure();
      if (chart.current) {
        // Updating datasets in place keeps the tooltip and the legend's selection.
        chart.current.data.datasets.forEach((dataset, i) => Object.assign(dataset, config.data.datasets[i]));
        chart.current.data.labels = config.data.labels ?? [];
        chart.current.options = config.options ?? {};
        chart.current.update();
      } else if (canvas.current) {
        chart.current = new Chart(canvas.current, config);
      }
    };
    draw();
    darkMode.addEventListener("change", draw);
    return () => darkMode.removeEventListener("change", draw);
  });
  useLayoutEffect(() => () => chart.current?.destroy(), []);
  return h("div", { class: "chart" }, h("canvas", { ref: canvas, role: "img", "aria-label": description }));
}

/**
 * @param {ReturnType<typeof roundsOf>} rounds
 * @param {number} [plannedPages] Size of the current round, so that its bar grows on a steady axis.
 */
export function roundsChart(rounds, plannedPages) {
  /** @type {(label: string, field: "copyRate" | "dirtyRate", tone: string) => import("chart.js").ChartDataset<"line">} */
  const rate = (label, field, tone) => ({
    type: "line",
    label,
    yAxisID: "rate",
    data: rounds.map((round) => round[field] && round[field] / MIB),
    borderColor: color(tone),
    backgroundColor: color(tone),
    borderWidth: 2,
  });
  /** @returns {ChartConfiguration} */
  const configure = () => ({
    type: "bar",
    data: {
      labels: rounds.map((round) => round.label),
      datasets: [
        { ...rate("Dirty rate (estimated)", "dirtyRate", "brand"), borderDash: [6, 3] },
        rate("Copy rate", "copyRate", "good"),
        {
          label: "Pages sent",
          data: rounds.map((round) => round.pages),
          backgroundColor: rounds.map((round) => color(round.frozen ? "active" : "bar")),
          borderRadius: 3,
          maxBarThickness: 56,
          minBarLength: 2,
        },
      ],
    },
    options: {
      interaction: { mode: "index", intersect: false },
      scales: {
        x: axis("Round", false),
        y: { ...axis("Pages", true, count), suggestedMax: plannedPages },
        rate: { ...axis("", false, (mib) => `${bytes(mib * MIB)}/s`), position: "right", beginAtZero: true },
      },
      plugins: {
        legend: { labels: { color: color("muted"), usePointStyle: true, boxHeight: 7 } },
        tooltip: {
          callbacks: {
            label: ({ dataset, raw }) =>
              `${dataset.label}: ${dataset.type === "line" ? `${bytes(Number(raw) * MIB)}/s` : count(Number(raw))}`,
          },
        },
      },
    },
  });
  return h(Canvas, { description: `Pages per round: ${rounds.map((round) => round.pages).join(", ")}`, configure });
}

/** @param {Report[]} reports Completed migrations. */
export function downtimeChart(reports) {
  const points = reports.map((report) => ({ x: Date.parse(report.created), y: report.downtime_ms }));
  const times = points.map((point) => point.x);
  /** @returns {ChartConfiguration} */
  const configure = () => ({
    type: "scatter",
    data: {
      datasets: [
        {
          data: points,
          backgroundColor: color("bar"),
          borderColor: color("active"),
          pointRadius: 4,
          pointHitRadius: 6,
        },
      ],
    },
    options: {
      scales: {
        x: timeAxis(Math.min(...times), Math.max(...times)),
        y: { ...axis("", true, (ms) => (ms ? duration(ms) : "0")), beginAtZero: true, grace: "5%" },
      },
      onClick: (_, [point]) => {
        if (point) location.hash = `#/migrations/${reports[point.index]?.id}`;
      },
      plugins: {
        legend: { display: false },
        tooltip: {
          callbacks: {
            label: ({ dataIndex }) => {
              const report = reports[dataIndex];
              return report && `${processName(report)} to ${report.to}: ${duration(report.downtime_ms)}`;
            },
          },
        },
      },
    },
  });
  return h(Canvas, { description: "Downtime over time. The table below lists the values.", configure });
}
