// The page's entry point and its frame: navigation, header and connection notices.

import { session, signIn } from "./api.js";
import { caches } from "./caches.js";
import { doctor } from "./doctor.js";
import { h, mount, redraw, setTitle } from "./dom.js";
import { feed, reconnect, setPaused } from "./feed.js";
import { overview } from "./overview.js";
import { peers } from "./peers.js";
import { propagation } from "./propagation.js";
import { regions } from "./regions.js";
import { currentRoute, link, takeCode } from "./route.js";
import { age } from "./text.js";
import { trace } from "./trace.js";
import { badge, empty, icon, muted, needsSession, problem } from "./widgets.js";

/** @import { Fleet } from "./types.js" */

const SCREENS = {
  overview: { title: "Overview", view: overview },
  peers: { title: "Peers", view: peers },
  propagation: { title: "Propagation", view: propagation },
  caches: { title: "Caches", view: caches },
  regions: { title: "Regions", view: regions },
  trace: { title: "Trace", view: trace },
  doctor: { title: "Doctor", view: doctor },
};
/** @typedef {keyof typeof SCREENS} Screen */
const NAMES = /** @type {Screen[]} */ (Object.keys(SCREENS));

const currentScreen = () => NAMES.find((name) => name === currentRoute().screen) ?? "overview";

function page() {
  const screen = currentScreen();
  const { title, view } = SCREENS[screen];
  const { fleet, status } = feed;
  const health = status === "live" && fleet?.health !== "healthy" && fleet?.health;
  setTitle(
    [health && `(${health})`, title, "·", fleet ? clusterName(fleet) : "Weft"]
      .filter(Boolean)
      .join(" "),
  );
  const content = fleet ? view(fleet) : h("div.card.span-12", {}, placeholder());
  return [
    h("button.skip", { type: "button", onclick: focusContent }, "Skip to content"),
    sidebar(screen),
    h(
      "div.frame",
      {},
      header(title),
      h(
        "main",
        { tabindex: -1 },
        notice(),
        h(
          "div.screen",
          { key: screen, class: fleet && status === "disconnected" && "stale" },
          content,
        ),
      ),
    ),
  ];
}

/** With one mesh per region, the reported name ends in the region. @param {Fleet} fleet */
function clusterName({ cluster }) {
  return cluster.split(" ")[0];
}

function focusContent() {
  document.querySelector("main")?.focus({ preventScroll: true });
}

/** @param {Screen} current */
function sidebar(current) {
  const links = NAMES.map((name) =>
    h(
      "a",
      { href: link(name), "aria-current": name === current && "page" },
      icon(name),
      SCREENS[name].title,
    ),
  );
  const version = feed.fleet?.peers.find((peer) => peer.self)?.version;
  return h(
    "nav.sidebar",
    { "aria-label": "Screens" },
    h("p.brand", {}, h("img", { src: "icon.svg", alt: "", width: 26, height: 26 }), "Weft"),
    h("div.links", {}, links),
    h(
      "p.about.muted",
      {},
      h("span", {}, session.token ? "Signed in, read-only" : "Not signed in"),
      version && h("span", {}, `Version ${version}`),
    ),
  );
}

/** @param {string} title */
function header(title) {
  const { fleet, status } = feed;
  const isPaused = status === "paused";
  const identity =
    fleet &&
    h(
      "p.identity",
      {},
      h("span", {}, muted("Cluster "), clusterName(fleet)),
      fleet.region && h("span", {}, muted("Region "), fleet.region),
      h("span", {}, muted("Served by "), fleet.served_by),
      fleet.broker &&
        h(
          "span",
          {},
          muted("Broker "),
          `${fleet.broker.address} (${fleet.broker.connected ? "connected" : "disconnected"})`,
        ),
    );
  // The last verdict may no longer hold once the stream has stopped.
  const word = status === "live" && fleet ? fleet.health : status;
  return h(
    "header.top",
    {},
    h("h1", {}, title),
    identity,
    h("p.health", { role: "status" }, word !== "unauthorized" && badge(word)),
    fleet &&
      h(
        "button",
        { type: "button", onclick: () => setPaused(!isPaused) },
        icon(isPaused ? "play" : "pause"),
        isPaused ? "Resume" : "Pause",
      ),
  );
}

function notice() {
  const { fleet, status, error, receivedAtMs } = feed;
  const dataAge = `This data is ${age(Date.now() - receivedAtMs)} old.`;
  if (fleet && status === "disconnected") {
    return h("p.notice.bad", {}, `Disconnected: ${error}. ${dataAge} Reconnecting…`);
  }
  if (fleet && status === "paused") {
    return h("p.notice.neutral", {}, `Updates are paused. ${dataAge}`);
  }
  // Other screens show the problem in place of the content that needs a session.
  return fleet && currentScreen() === "overview" && problem(session.problem);
}

function placeholder() {
  if (feed.status === "unauthorized") {
    return needsSession("see this cluster");
  }
  if (feed.status === "disconnected") {
    return empty(
      "peers",
      "Cannot reach the agent",
      `Retrying, because ${feed.error}.`,
      "weft status",
    );
  }
  return empty("peers", "Connecting…", "Waiting for the first report.");
}

/** Signs in if the URL has a code, and then opens the stream. @param {string | null} code */
async function start(code) {
  if (code !== null) {
    await signIn(code);
  }
  reconnect();
}

let shownScreen = currentScreen();
addEventListener("hashchange", () => {
  // Opening a sign-in link in a tab that already shows the page does not reload it.
  const code = takeCode();
  if (code !== null) {
    start(code);
  }
  if (shownScreen !== currentScreen()) {
    shownScreen = currentScreen();
    scrollTo(0, 0);
    focusContent();
  }
  redraw();
});
document.addEventListener("visibilitychange", reconnect);
// Keeps ages current while no document arrives. Screens repeat their requests when they are drawn,
// so only the visible one polls.
setInterval(() => !document.hidden && Date.now() - feed.receivedAtMs > 1000 && redraw(), 1000);

start(takeCode());
mount(/** @type {Element} */ (document.getElementById("app")), page);
