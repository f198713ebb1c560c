// All drains, running ones first.

import { h } from "../lib/preact.js";
import { DrainCard } from "../components/drain.js";
import { empty, group, loaded, pageHeader } from "../components/elements.js";
import { useDrains } from "../resources.js";

/** @param {{ session: import("../api.js").Session }} props */
export function DrainsPage({ session }) {
  return group(
    pageHeader("Drains", "A drained host accepts no migrations until it is undrained."),
    loaded(useDrains(), (drains) => {
      if (drains.length === 0) return empty("No drains", "To empty a host for maintenance, open it and choose Drain.");
      return [...drains]
        .sort((a, b) => Number(b.state === "running") - Number(a.state === "running"))
        .map((drain) => h(DrainCard, { key: drain.host, drain, session }));
    }),
  );
}
