// A headline figure with a caption.

import { fill, h } from "../lib/dom.js";

/** @import { Child } from "../lib/dom.js" */

export class Tile {
  #value = h("strong", {}, "…");
  #detail = h("div", "muted");

  /** @param {string} title */
  constructor(title) {
    this.element = h(
      "section",
      { className: "card tile", ariaLabel: title },
      h("h2", {}, title),
      this.#value,
      this.#detail,
    );
  }

  /**
   * @param {string} value
   * @param {Child[]} detail
   */
  show(value, ...detail) {
    this.#value.textContent = value;
    fill(this.#detail, ...detail);
  }
}
