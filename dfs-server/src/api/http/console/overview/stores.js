// The file stores of a cluster, with the progress of replication and rebalancing.

import { ApiError, get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, number, printable } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { badge, card, dataTable, progressBar, usageBar } from "../lib/widgets.js";

/** @import { Check, Cluster, Rebalance, Store } from "../types.js" */

const REFRESH_MS = 3000;

/**
 * The card is hidden on a server that has no separate stores.
 * @param {AbortSignal} signal
 */
export function storesCard(signal) {
  /** @type {string[]} */
  let unresponsive = [];

  /** @returns {Promise<Cluster | null>} */
  async function load() {
    try {
      /** @type {Cluster} */
      const cluster = await get("stores", signal);
      const registered = cluster.stores.map(({ address }) => address);
      const down = registered.filter((address) => unresponsive.includes(address));
      return { ...cluster, absent: [...new Set([...cluster.absent, ...down])] };
    } catch (error) {
      if (error instanceof ApiError && error.code === "NotSupported") return null;
      element.hidden = false;
      throw error;
    }
  }

  /** @param {Cluster | null} cluster */
  function render(cluster) {
    element.hidden =
      !cluster || (cluster.planned <= 1 && cluster.stores.length + cluster.absent.length === 0);
    return cluster ? [summary(cluster), storeTable(cluster)] : [];
  }

  /**
   * A dead store stays registered for 30 s, but the health check contacts it and names it earlier.
   * @param {Check[]} checks
   */
  function setChecks(checks) {
    const found = checks.find(({ check }) => check === "stores")?.found ?? "";
    unresponsive = found.split("down: ")[1]?.split(" ") ?? [];
    content.reload();
  }

  const content = panel({ signal, load, render, refreshMs: REFRESH_MS });
  const element = card("File stores", content.element);
  element.hidden = true;
  return { element, setChecks };
}

/** @param {Cluster} cluster */
function summary({ stores, absent, planned, missing, replicas, leader, rebalance }) {
  const up = stores.filter(({ address }) => !absent.includes(address)).length;
  const expected = Math.max(planned, up + absent.length);
  const present = stores.reduce((sum, store) => sum + store.copies, 0);
  const state = up < stores.length ? "waiting for a store to time out" : "idle";
  const replication =
    missing > 0
      ? `${count(missing, "replica")} to create`
      : `${state}; the target is ${count(replicas, "replica")}`;
  return h(
    "div",
    "card-body columns",
    figure(
      "Stores",
      `${up} of ${expected} up; leader ${printable(leader)}`,
      progressBar("Stores up", up, expected, up < expected ? "error" : "ok"),
    ),
    figure(
      "Replication",
      replication,
      missing > 0 && progressBar("Replication", present, present + missing, "warning"),
    ),
    rebalance && rebalancing(rebalance),
  );
}

/** @param {Rebalance} rebalance */
function rebalancing({ state, reason, moved_bytes: moved, remaining_bytes: remaining }) {
  if (state === "off" || state === "idle") return figure("Rebalancing", state, false);
  const pause = reason ? `; paused: ${printable(reason)}` : "";
  const bar = progressBar("Rebalancing", moved, moved + remaining, reason ? "warning" : "info");
  return figure(
    "Rebalancing",
    `${bytes(moved)} moved, about ${bytes(remaining)} left${pause}`,
    bar,
  );
}

/**
 * @param {string} title
 * @param {string} text
 * @param {HTMLElement | false} bar
 */
const figure = (title, text, bar) =>
  h("div", {}, h("strong", {}, title), h("p", "muted", text), bar);

/** @param {Cluster} cluster */
function storeTable({ stores, absent, maintenance }) {
  /** @param {string} address */
  const downBadge = (address) =>
    maintenance.some((entry) => entry.address === address)
      ? badge("warning", "down for maintenance")
      : badge("error", "down");

  /** @type {{address: string, store?: Store}[]} Stores that are down come first. */
  const rows = [
    ...absent.map((address) => ({ address })),
    ...stores
      .filter(({ address }) => !absent.includes(address))
      .map((store) => ({ address: store.address, store })),
  ];
  return dataTable(
    rows,
    [
      { title: "Address", cell: ({ address }) => h("strong", {}, printable(address)) },
      {
        title: "State",
        cell: ({ address, store }) =>
          store ? badge(store.state === "ok" ? "ok" : "warning", store.state) : downBadge(address),
      },
      {
        title: "Group",
        className: "optional muted",
        cell: ({ store }) => store && printable(store.group),
      },
      {
        title: "Replicas",
        className: "optional numeric",
        cell: ({ store }) => store && number(store.copies),
      },
      { title: "Space", className: "bar", cell: ({ store }) => store && space(store) },
    ],
    { empty: "No file store has registered." },
  );
}

/** @param {Store} store */
function space({ stored_bytes: stored, free_bytes: free }) {
  return h(
    "div",
    {},
    `${bytes(stored)} stored, ${bytes(free)} free`,
    usageBar("Space used", stored, stored + free),
  );
}
