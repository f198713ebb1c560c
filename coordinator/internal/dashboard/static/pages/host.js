// One host: load, drain, processes and recent migrations.

import { h } from "../lib/preact.js";
import { useState } from "../lib/hooks.js";
import { getMigrations } from "../api.js";
import { addressesCard } from "../components/cluster.js";
import { DrainCard, DrainDialog } from "../components/drain.js";
import { badge, button, card, group, labelChips, loaded, pageHeader, stats } from "../components/elements.js";
import { migrationTable } from "../components/migrations.js";
import { ProcessesCard } from "../components/processes.js";
import { bytes, count, percent, plural } from "../format.js";
import { useAddresses, useDrains, usePoll } from "../resources.js";
import { cpuDemand, hostStatus, memoryUse } from "../status.js";

/** @import { Session } from "../api.js" */
/** @import { Resource } from "../resources.js" */
/** @import { Host, HostLoad } from "../types.js" */

/** @param {{ name: string, session: Session }} props */
export function HostPage({ name, session }) {
  /** @type {Resource<Host>} */
  const details = usePoll(`hosts/${name}`, 3000);
  /** @type {Resource<HostLoad>} */
  const load = usePoll(`hosts/${name}/load`, 5000);
  const recent = usePoll(`migrations?last=5&host=${name}`, 3000, getMigrations);
  const drain = useDrains().data?.find(({ host }) => host === name);
  const addresses = useAddresses();
  const owned = addresses.data?.filter(({ host }) => host === name) ?? [];
  const [dialogOpen, setDialogOpen] = useState(false);
  return loaded(details, (host) =>
    group(
      pageHeader(
        group(host.name, badge(hostStatus(host, drain))),
        [host.address, host.kernel && `Linux ${host.kernel}`, host.agent && `Pagurus ${host.agent}`]
          .filter(Boolean)
          .join(" · "),
        labelChips(host.labels),
        session.canDrain &&
          drain?.state !== "running" &&
          button(drain ? "Drain again…" : "Drain…", () => setDialogOpen(true)),
      ),
      host.cpus > 0 &&
        stats(
          ["CPU demand", percent(cpuDemand(load.data)), `of ${plural(host.cpus, "CPU")}`],
          [
            "Memory in use",
            percent(memoryUse(host)),
            `${bytes(host.memory_bytes - host.free_bytes)} of ${bytes(host.memory_bytes)}`,
          ],
          ["Load average", host.load1.toFixed(2), "Last minute"],
          ["Active migrations", count(host.migrations), "Incoming and outgoing"],
        ),
      drain && h(DrainCard, { drain, session }),
      owned.length > 0 && addressesCard({ ...addresses, data: owned }),
      h(ProcessesCard, { host: host.name, load: load.data, session }),
      recent.data?.length !== 0 && card("Recent migrations", null, loaded(recent, migrationTable)),
      dialogOpen && h(DrainDialog, { host: host.name, onClose: () => setDialogOpen(false) }),
    ),
  );
}
