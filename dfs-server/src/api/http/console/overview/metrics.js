// Parses the Prometheus text format, and computes rates and quantiles between two scrapes.
// Every function returns null if the server does not export the series.

/** @typedef {{labels: Record<string, string>, value: number}} Sample */
/** @typedef {{timeMs: number, series: Map<string, Map<string, Sample>>}} Scrape By name and labels. */
/** @typedef {(labels: Record<string, string>) => boolean} Filter */

/**
 * @param {string} text
 * @param {number} timeMs
 * @returns {Scrape}
 */
export function parseScrape(text, timeMs) {
  const series = new Map();
  for (const [, name, labelText = "", value] of text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)/gm)) {
    const pairs = [...labelText.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)];
    const labels = Object.fromEntries(pairs.map(([, key, content]) => [key, content]));
    if (!series.has(name)) series.set(name, new Map());
    series.get(name).set(labelText, { labels, value: Number(value) });
  }
  return { timeMs, series };
}

/**
 * The value of a gauge without labels.
 * @param {Scrape} scrape
 * @param {string} name
 */
export const gauge = (scrape, name) => scrape.series.get(name)?.get("")?.value ?? null;

/** The change of the counters between two scrapes. */
export class Interval {
  #before;
  #after;

  /**
   * @param {Scrape} before
   * @param {Scrape} after
   */
  constructor(before, after) {
    this.#before = before;
    this.#after = after;
  }

  /**
   * The increase per second of the sum of the matching counters.
   * @param {string} name
   * @param {Filter} filter
   */
  rate(name, filter) {
    if (!this.#after.series.has(name)) return null;
    const total = this.#increases(name, filter).reduce((sum, { value }) => sum + value, 0);
    return (total * 1000) / (this.#after.timeMs - this.#before.timeMs);
  }

  /**
   * Estimates a quantile of the new observations, as Prometheus's `histogram_quantile` does.
   * @param {string} name The name of the buckets.
   * @param {number} quantile
   * @param {Filter} filter
   */
  quantile(name, quantile, filter) {
    /** @type {Map<number, number>} Cumulative counts by upper bound. */
    const counts = new Map();
    for (const { labels, value } of this.#increases(name, filter)) {
      const bound = labels.le === "+Inf" ? Infinity : Number(labels.le);
      counts.set(bound, (counts.get(bound) ?? 0) + value);
    }
    const rank = quantile * (counts.get(Infinity) ?? 0);
    if (rank === 0) return null;
    let [lower, below] = [0, 0];
    for (const [upper, count] of [...counts].sort(([a], [b]) => a - b)) {
      if (count >= rank && upper !== Infinity) {
        return lower + ((upper - lower) * (rank - below)) / (count - below);
      }
      if (upper !== Infinity) [lower, below] = [upper, count];
    }
    return lower;
  }

  /**
   * A counter that has decreased was reset by a restart. One that is new counts from zero, unless
   * it belongs to a store, which can return with its old total.
   * @param {string} name
   * @param {Filter} filter
   * @returns {Sample[]}
   */
  #increases(name, filter) {
    const samples = [...(this.#after.series.get(name) ?? [])];
    return samples
      .filter(([, { labels }]) => filter(labels))
      .map(([key, { labels, value }]) => {
        const previous =
          this.#before.series.get(name)?.get(key)?.value ?? (labels.store ? value : 0);
        return { labels, value: value >= previous ? value - previous : value };
      });
  }
}
