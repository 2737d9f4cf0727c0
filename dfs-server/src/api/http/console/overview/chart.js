// A line chart of the last two minutes.

import { fill, h, svg } from "../lib/dom.js";
import { card } from "../lib/widgets.js";

const WINDOW_MS = 120_000;
/** The width and height of the plot's coordinate system. The style sheet stretches it. */
const SIZE = 100;

export class Chart {
  /** @type {{timeMs: number, values: (number | null)[]}[]} */
  #points = [];
  #legend = h("div", "legend");
  #scale = h("span", "chart-scale");
  #plot = svg("svg", {
    viewBox: `0 0 ${SIZE} ${SIZE}`,
    preserveAspectRatio: "none",
    "aria-hidden": "true",
  });
  #names;
  #format;

  /**
   * @param {string} title
   * @param {string[]} names The names of the lines.
   * @param {(value: number) => string} format
   */
  constructor(title, names, format) {
    this.#names = names;
    this.#format = format;
    const axis = h("div", "chart-axis", h("span", {}, "2 min ago"), h("span", {}, "now"));
    this.element = card(title, h("div", "chart", this.#legend, this.#scale, this.#plot, axis));
    this.add(
      performance.now(),
      names.map(() => null),
    );
  }

  /**
   * @param {number} timeMs
   * @param {(number | null)[]} values One for each line. Null leaves a gap.
   */
  add(timeMs, values) {
    this.#points = this.#points.filter((point) => point.timeMs >= timeMs - WINDOW_MS);
    this.#points.push({ timeMs, values });
    const peak = Math.max(
      ...this.#points.flatMap((point) => point.values.map((value) => value ?? 0)),
    );
    this.#scale.textContent = peak > 0 ? `peak ${this.#format(peak)}` : "";
    this.#plot.replaceChildren(
      svg("path", { class: "grid", d: `M0 0H${SIZE}M0 ${SIZE / 2}H${SIZE}M0 ${SIZE}H${SIZE}` }),
      ...this.#names.map((_, line) => this.#drawLine(line, timeMs, peak || 1)),
    );
    const labels = values.map((value, line) =>
      h(
        "span",
        `series-${line}`,
        `${this.#names[line]} `,
        h("strong", {}, value === null ? "no data" : this.#format(value)),
      ),
    );
    fill(this.#legend, ...labels);
  }

  /**
   * @param {number} line
   * @param {number} nowMs
   * @param {number} peak
   */
  #drawLine(line, nowMs, peak) {
    /** @type {number[][][]} The coordinates of each stretch without a gap. */
    const stretches = [[]];
    for (const { timeMs, values } of this.#points) {
      const value = values[line];
      if (value === null) stretches.push([]);
      else
        stretches
          .at(-1)
          ?.push([SIZE * (1 - (nowMs - timeMs) / WINDOW_MS), SIZE * (1 - value / peak)]);
    }
    const shapes = stretches
      .filter((points) => points.length > 0)
      .flatMap((points) => {
        // The zero-length segment makes a single point visible.
        const outline = `M${points.join("L")}h0`;
        return [
          svg("path", { class: "area", d: `${outline}V${SIZE}H${points[0][0]}Z` }),
          svg("path", { class: "line", d: outline }),
        ];
      });
    return svg("g", { class: `series-${line}` }, ...shapes);
  }
}
