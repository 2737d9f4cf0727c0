// The administrator's overview. Each part loads separately, so that one failure hides nothing else.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, number } from "../lib/format.js";
import { poll } from "../lib/panel.js";
import { usageBar } from "../lib/widgets.js";
import { activity } from "./activity.js";
import { clientCards } from "./clients.js";
import { healthCard } from "./health.js";
import { storesCard } from "./stores.js";
import { Tile } from "./tile.js";

/** @import { Context, Status } from "../types.js" */

const STATUS_MS = 5000;

/** @param {Context} context */
export function overviewView({ signal }) {
  document.title = "Overview · dfs";
  const { charts, tiles } = activity(signal);
  const { sessions, leases, locks } = clientCards(signal);
  const stores = storesCard(signal);
  return h(
    "div",
    "stack",
    h("h1", {}, "Overview"),
    h("div", "tiles", ...statusTiles(signal), ...tiles),
    healthCard(signal, stores.setChecks),
    stores.element,
    h("div", "columns", ...charts),
    sessions,
    leases,
    locks,
  );
}

/** @param {AbortSignal} signal */
function statusTiles(signal) {
  const tiles = ["Free space", "Files", "Uptime"].map((title) => new Tile(title));
  const [capacity, files, uptime] = tiles;

  /** @param {Status} status */
  function show({ total_bytes: total, available_bytes: free, inodes, up_ms, version }) {
    capacity.show(bytes(free), `of ${bytes(total)}`, usageBar("Space used", total - free, total));
    files.show(number(inodes), "including directories");
    uptime.show(duration(Math.round(up_ms / 1000)), `version ${version}`);
  }

  // The health panel reports why the server does not reply.
  const clear = () => tiles.forEach((tile) => tile.show("no data"));
  poll(() => get("status", signal).then(show, clear), STATUS_MS, signal);
  return tiles.map((tile) => tile.element);
}
