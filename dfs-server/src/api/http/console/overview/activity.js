// The parts of the overview that come from `/metrics`: the charts, and the last backup and scrub.

import { request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, rounded } from "../lib/format.js";
import { poll } from "../lib/panel.js";
import { Chart } from "./chart.js";
import { gauge, Interval, parseScrape } from "./metrics.js";
import { Tile } from "./tile.js";

/** @import { Filter, Scrape } from "./metrics.js" */

const SCRAPE_MS = 2000;
const LATENCY = "dfs_rpc_duration_seconds_bucket";

/** @type {Filter} */
const isHttp = ({ op = "" }) => op.startsWith("http.");
/** @type {Filter} */
const isRpc = (labels) => !isHttp(labels);

/** @param {AbortSignal} signal */
export function activity(signal) {
  const throughput = new Chart("Throughput", ["Read", "Write"], (value) => `${bytes(value)}/s`);
  const latency = new Chart("Latency", ["Median", "95th percentile"], duration);
  const requests = new Chart("Requests", ["Clients", "HTTP"], (value) => `${rounded(value)}/s`);
  const [backup, scrub] = [new Tile("Last backup"), new Tile("Last scrub")];
  /** @type {Scrape | null} */
  let previous = null;

  async function update() {
    const current = await scrape(signal);
    const interval = previous && current && new Interval(previous, current);
    const now = performance.now();
    previous = current;
    throughput.add(
      now,
      ["read", "write"].map((op) => interval && byteRate(interval, op)),
    );
    latency.add(
      now,
      [0.5, 0.95].map((quantile) => interval && latencyAt(interval, quantile)),
    );
    requests.add(
      now,
      [isRpc, isHttp].map((filter) => interval && interval.rate("dfs_rpc_total", filter)),
    );
    backup.show(
      age(current && gauge(current, "dfs_backup_age_seconds")),
      h("code", {}, "dfs backup"),
    );
    scrub.show(age(current && gauge(current, "dfs_scrub_age_seconds")), h("code", {}, "dfs scrub"));
  }

  poll(update, SCRAPE_MS, signal);
  return {
    charts: [throughput.element, latency.element, requests.element],
    tiles: [backup.element, scrub.element],
  };
}

/**
 * Returns null on failure, which leaves a gap in the charts. The health panel reports the cause.
 * @param {AbortSignal} signal
 */
function scrape(signal) {
  return request("metrics", { signal })
    .then(async (response) => parseScrape(await response.text(), performance.now()))
    .catch(() => null);
}

/**
 * In a cluster, most data bypasses the name server, so the counters of the stores take precedence.
 * @param {Interval} interval
 * @param {string} direction
 */
function byteRate(interval, direction) {
  /** @type {Filter} */
  const filter = ({ op }) => op === direction;
  return (
    interval.rate("dfs_store_io_bytes_total", filter) ??
    interval.rate("dfs_client_io_bytes_total", filter)
  );
}

/**
 * HTTP requests include the console's own, so they count only while there are no others.
 * @param {Interval} interval
 * @param {number} quantile
 */
function latencyAt(interval, quantile) {
  return (
    interval.quantile(LATENCY, quantile, isRpc) ?? interval.quantile(LATENCY, quantile, isHttp)
  );
}

/** @param {number | null} seconds Negative for "never". */
function age(seconds) {
  if (seconds === null) return "no data";
  return seconds < 0 ? "never" : `${duration(Math.round(seconds))} ago`;
}
