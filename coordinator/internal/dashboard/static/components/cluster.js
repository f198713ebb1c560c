// The service addresses and the coordinators.

import { h } from "../lib/preact.js";
import { plural } from "../format.js";
import { addressStatus, serverStatus } from "../status.js";
import { badge, card, empty, group, hostLink, loaded } from "./elements.js";
import { table } from "./table.js";

/** @import { Resource } from "../resources.js" */
/** @import { Address, Servers } from "../types.js" */

const PAGE_SIZE = 10;

/** @param {Address[]} addresses */
const addressTable = (addresses) =>
  table({
    noun: "service addresses",
    items: addresses,
    id: ({ address }) => address,
    pageSize: PAGE_SIZE,
    columns: [
      {
        title: "Address",
        class: "wrap",
        value: ({ address }) => address,
        cell: ({ address, route_error }) => group(address, route_error && h("p", { class: "muted" }, route_error)),
      },
      { title: "Owner", value: ({ host }) => host, cell: ({ host }) => hostLink(host) },
      { title: "Status", cell: (address) => badge(addressStatus(address)) },
    ],
  });

/** @param {Resource<Address[]>} addresses */
export const addressesCard = (addresses) =>
  card(
    "Service addresses",
    null,
    loaded(addresses, (all) =>
      all.length > 0
        ? addressTable(all)
        : empty("No service addresses", "Add one with ", h("code", null, "migratectl address add"), "."),
    ),
  );

/** @param {Servers} cluster */
function faultTolerance({ servers }) {
  const voters = servers.filter((server) => server.voter);
  const spare = voters.filter((server) => server.status === "alive").length - (Math.floor(voters.length / 2) + 1);
  return spare > 0 ? `Tolerates ${plural(spare, "failure")}` : "Tolerates no failure";
}

/** @param {Resource<Servers>} cluster */
export const coordinatorsCard = (cluster) =>
  card(
    "Coordinators",
    cluster.data && faultTolerance(cluster.data),
    loaded(cluster, ({ leader, servers }) =>
      table({
        noun: "coordinators",
        items: servers,
        id: ({ name }) => name,
        pageSize: PAGE_SIZE,
        columns: [
          { title: "Name", value: ({ name }) => name },
          { title: "Raft address", class: "optional", value: ({ address }) => address },
          { title: "Status", cell: (server) => badge(serverStatus(server, leader)) },
        ],
      }),
    ),
  );
