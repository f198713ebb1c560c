// One migration, live or finished.

import { h } from "../lib/preact.js";
import { send } from "../api.js";
import { roundsChart } from "../components/charts.js";
import {
  badge,
  button,
  card,
  empty,
  errorNotice,
  findings,
  group,
  hostLink,
  loaded,
  notice,
  pageHeader,
  processName,
  stats,
} from "../components/elements.js";
import { UNKNOWN, bytes, count, duration, plural, timestamp } from "../format.js";
import { useAction, useMigration } from "../resources.js";
import { isRunning, migrationStatus, roundsOf } from "../status.js";

/** @import { Session } from "../api.js" */
/** @import { Report } from "../types.js" */

const STEPS = ["PENDING", "PREFLIGHT", "PRECOPY", "FROZEN", "PREPARED", "COMMITTED", "DONE"];

/** The keys of phases_ms that add up to the downtime, in order. */
const FREEZE_PHASES = {
  stop: "Stop threads",
  dump: "Dump state",
  transfer: "Transfer",
  restore: "Restore",
  decide: "Commit",
  resume: "Resume",
};

/** @param {Report} report */
function steps({ state, incomplete }) {
  const current = STEPS.indexOf(state);
  const items = STEPS.map((step, i) => {
    const status = migrationStatus({ state: step, incomplete });
    const tone = i < current ? "good" : i === current ? status.tone : "";
    return h("li", { class: tone, "aria-current": i === current && "step" }, status.label);
  });
  return current >= 0 && h("ol", { class: "steps", "aria-label": "Phase" }, items);
}

/** @param {Report} report */
function outcome(report) {
  const { state, reason, awaits } = report;
  const { label, tone } = migrationStatus(report);
  const why = reason && h("p", null, `${label}: ${reason}`);
  if (report.progress?.post_copy) {
    const { round_sent: sent, round_pages: pages, disconnected } = report.progress;
    const arrived = `${count(sent)} of ${plural(pages, "missing page")} have arrived.`;
    return notice("warn", disconnected ? `${arrived} Waiting for ${report.from}.` : arrived, why);
  }
  if (awaits?.length) return notice("active", `Waiting for ${awaits.join(" and ")} to apply the decision.`, why);
  if (isRunning(report)) return why && notice(tone, why);
  if (state === "DONE")
    return notice(
      reason && !report.incomplete ? "warn" : tone,
      "Moved to ",
      hostLink(report.to),
      ` as PID ${report.to_pid ?? report.pid}.`,
      report.incomplete && " The process lost state: check the service.",
      why,
      report.advice && h("p", null, `Note: ${report.advice}.`),
    );
  if (state === "LOST") return notice(tone, "The process was lost in post-copy.", why);
  if (state === "REFUSED") return notice(tone, "Preflight refused the migration. Nothing was changed.", why);
  return notice(
    tone,
    report.ended ? "The process ended on " : "The process was not moved from ",
    hostLink(report.from),
    ".",
    why,
  );
}

/** @param {Report} report */
function figures(report) {
  const { progress, options } = report;
  const target = options.max_downtime_ns
    ? `Target: ${duration(options.max_downtime_ns / 1e6)}`
    : "While the process is frozen";
  const sent = progress ?? report;
  /** @type {[string, string, string]} */
  const copied = ["Memory copied", bytes(sent.bytes), `${bytes(sent.wire_bytes)} on the wire`];
  if (isRunning(report)) {
    /** @param {number} [n] */
    const rate = (n) => (n ? `${bytes(n)}/s` : UNKNOWN);
    return stats(
      [
        "Predicted downtime",
        duration(progress?.estimate_ms),
        progress?.estimate_ms ? target : "Known after the first round",
      ],
      ["Copy rate", rate(progress?.rate_bytes), "Before compression"],
      [
        "Dirty rate",
        rate(progress?.dirty_rate_bytes),
        progress?.throttle ? `Throttled by ${progress.throttle}%` : "Written by the process",
      ],
      copied,
    );
  }
  const frozen = report.rounds?.find((round) => round.frozen);
  return stats(
    ["Downtime", duration(report.downtime_ms), target],
    ["Total time", duration(report.total_ms), "Including preflight and pre-copy"],
    ["Rounds", count(report.rounds?.length ?? 0), `${plural(frozen?.pages ?? 0, "page")} sent while frozen`],
    copied,
  );
}

/** @param {Report} report */
function memoryCard(report) {
  const rounds = roundsOf(report);
  const live = report.state === "PRECOPY" && report.progress;
  return card(
    "Pages per round",
    live && `Round ${live.round}: ${count(live.round_sent)} of ${plural(live.round_pages, "page")}`,
    rounds.length > 0
      ? roundsChart(rounds, report.progress?.round_pages)
      : empty("No rounds yet", "Copying starts after preflight."),
  );
}

/** @param {Report} report */
function freezeCard(report) {
  let total = 0;
  const phases = Object.entries(FREEZE_PHASES).map(([key, label]) => {
    const phase = { label, start: total, ms: report.phases_ms?.[key] ?? 0 };
    total += phase.ms;
    return phase;
  });
  if (total === 0)
    return card(
      "Freeze timeline",
      null,
      empty("No freeze recorded", isRunning(report) && "The phases appear after the last round."),
    );
  const items = phases.map(({ label, start, ms }) => {
    const style = { marginLeft: `${(100 * start) / total}%`, width: `${(100 * ms) / total}%` };
    return h(
      "li",
      null,
      label,
      h("span", { class: "track" }, ms > 0 && h("span", { class: "active", style })),
      h("span", { class: "number" }, duration(ms)),
    );
  });
  return card("Freeze timeline", duration(total), h("ol", { class: "timeline" }, items));
}

/** @param {Report} report */
function detailsCard({ id, command, by, terms, addresses }) {
  const facts = {
    ID: h("code", null, id),
    Command: command && h("code", null, command),
    "Requested by": by,
    Cause: terms?.cause,
    "Service addresses": addresses?.join(", "),
    Placement: terms?.placement?.map(({ host, why }) => h("p", null, host && `${host}: `, why)),
  };
  const items = Object.entries(facts).map(([term, value]) => value && group(h("dt", null, term), h("dd", null, value)));
  return card("Details", null, h("dl", { class: "facts" }, items));
}

/** @param {{ id: string, session: Session }} props */
export function MigrationPage({ id, session }) {
  const { run, busy, error } = useAction();
  const cancel = () => run(() => send("POST", `migrations/${id}/cancel`));
  return loaded(useMigration(id), (report) =>
    group(
      pageHeader(
        group(processName(report), badge(migrationStatus(report))),
        group(hostLink(report.from), " → ", hostLink(report.to), ` · started ${timestamp(report.created)}`),
        session.canMove &&
          isRunning(report) &&
          report.state !== "COMMITTED" &&
          button("Cancel migration", cancel, { busy }),
      ),
      errorNotice(error),
      steps(report),
      outcome(report),
      report.passed_on?.map(({ host, connections, streams = 0 }) =>
        notice(
          "warn",
          hostLink(host),
          ` must stay up: it forwards ${plural(connections, "connection")} and relays ${plural(streams, "stream")}.`,
        ),
      ),
      report.blockers?.length ? card("Blockers", null, findings("bad", report.blockers)) : null,
      (isRunning(report) || Boolean(report.rounds?.length)) &&
        group(figures(report), h("div", { class: "columns" }, memoryCard(report), freezeCard(report))),
      report.warnings?.length ? card("Warnings", null, findings("warn", report.warnings)) : null,
      detailsCard(report),
    ),
  );
}
