// Entry point: sign-in, navigation and connection state.

import { Fragment, h, render } from "./lib/preact.js";
import { useEffect, useErrorBoundary, useLayoutEffect, useState } from "./lib/hooks.js";
import { getSession, signIn } from "./api.js";
import { empty, loaded, notice } from "./components/elements.js";
import { BalancerPage } from "./pages/balancer.js";
import { DrainsPage } from "./pages/drains.js";
import { HistoryPage } from "./pages/history.js";
import { HostPage } from "./pages/host.js";
import { HostsPage } from "./pages/hosts.js";
import { MigrationPage } from "./pages/migration.js";
import { usePoll } from "./resources.js";

/** @import { Session } from "./api.js" */
/** @import { Resource } from "./resources.js" */
/** @import { Servers } from "./types.js" */

const SECTIONS = new Map([
  ["hosts", "Hosts"],
  ["migrations", "Migrations"],
  ["drains", "Drains"],
  ["balancer", "Balancer"],
]);

function parseRoute() {
  // Names become part of API paths, so they may not contain separators.
  const [, section = "", name = ""] = /^#\/(\w+)(?:\/(\w[\w.-]*))?$/.exec(location.hash || "#/hosts") ?? [];
  return { section, name };
}

function useRoute() {
  const [route, setRoute] = useState(parseRoute);
  useLayoutEffect(() => {
    window.onhashchange = () => {
      if (signIn()) return location.reload();
      setRoute(parseRoute());
      document.querySelector("main")?.focus();
      scrollTo(0, 0);
    };
  }, []);
  useEffect(() => {
    document.title = [route.name, SECTIONS.get(route.section), "Pagurus"].filter(Boolean).join(" · ");
  }, [route]);
  return route;
}

/** @param {{ section: string, name: string, session: Session, cluster: Resource<Servers> }} props */
function Page({ section, name, session, cluster }) {
  const [error] = useErrorBoundary(reportError);
  if (error) return notice("bad", `Cannot display this page: ${error}. Reload to try again.`);
  switch (section) {
    case "hosts":
      return name ? h(HostPage, { name, session }) : h(HostsPage, { cluster });
    case "migrations":
      return name ? h(MigrationPage, { id: name, session }) : h(HistoryPage, null);
    case "drains":
      return h(DrainsPage, { session });
    case "balancer":
      return h(BalancerPage, { session });
    default:
      return empty("Page not found", h("a", { href: "#/hosts" }, "Go to the host list"));
  }
}

/** @param {Resource<Servers>} cluster */
function clusterHealth({ data, error }) {
  if (!data || error) return h("span", { class: "dot warn" }, error ? "Disconnected" : "Connecting");
  const alive = data.servers.filter((server) => server.status === "alive").length;
  const tone = alive === data.servers.length ? "good" : "warn";
  return h(
    "span",
    { class: `dot ${tone}`, title: `Leader: ${data.leader}` },
    `${alive}/${data.servers.length} coordinators`,
  );
}

/** @param {Session} session */
function scopeNotice({ hosts, users }) {
  const limits = [hosts && `hosts ${hosts.join(", ")}`, users && `user IDs ${users.join(", ")}`].filter(Boolean);
  return limits.length > 0 && notice("neutral", `Your credentials limit this view to ${limits.join(" and ")}.`);
}

function App() {
  const route = useRoute();
  const identity = usePoll("identity", 60_000, getSession);
  /** @type {Resource<Servers>} */
  const cluster = usePoll("servers", 3000);
  const logo = h("img", { src: "logo.svg", alt: "" });
  if (cluster.error?.status === 401) {
    return h(
      "main",
      { class: "sign-in" },
      logo,
      empty("Sign in to Pagurus", "Run ", h("code", null, "migratectl ui"), " and open the URL that it prints."),
      h("small", null, `Not signed in: ${cluster.error.message}.`),
    );
  }
  const user = identity.data;
  const links = [...SECTIONS].map(([id, title]) =>
    h("a", { href: `#/${id}`, "aria-current": id === route.section && "page" }, title),
  );
  return h(
    Fragment,
    null,
    h(
      "header",
      { class: "topbar" },
      h("a", { class: "brand", href: "#/hosts" }, logo, "Pagurus"),
      h("nav", { "aria-label": "Main" }, links),
      clusterHealth(cluster),
      user && h("span", null, `${user.name} · ${user.canMove ? user.role : "read-only"}`),
    ),
    cluster.error &&
      h(
        "div",
        { class: "banner", role: "alert" },
        h("strong", null, "Reconnecting… "),
        "Data may be out of date. ",
        cluster.error.message,
      ),
    h(
      "main",
      { tabIndex: -1 },
      user && scopeNotice(user),
      loaded(identity, (session) => h(Page, { key: `${route.section}/${route.name}`, ...route, session, cluster })),
    ),
  );
}

document.addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key === "/" && search instanceof HTMLElement && !document.activeElement?.matches("input, select")) {
    event.preventDefault();
    search.focus();
  }
});

signIn();
render(h(App, null), document.body);
