// Small presentational components that all views share.

import { h } from "./dom.js";
import { number } from "./format.js";
import { icon } from "./icons.js";

/** @import { Child } from "./dom.js" */
/** @import { IconName } from "./icons.js" */
/** @typedef {"ok" | "info" | "warning" | "error"} Tone */

const BULLETS_MAX = 10;

/**
 * @param {string} label
 * @param {() => unknown} onclick
 * @param {{icon?: IconName, kind?: "primary" | "danger"}} [options]
 */
export function button(label, onclick, { icon: name, kind } = {}) {
  return h("button", { type: "button", className: kind ?? "", onclick }, name && icon(name), label);
}

/**
 * @param {IconName} name
 * @param {string} label
 * @param {() => unknown} onclick
 */
export function iconButton(name, label, onclick) {
  const properties = { className: "quiet", title: label, ariaLabel: label, onclick };
  return h("button", { type: "button", ...properties }, icon(name));
}

/**
 * A link in a navigation bar.
 * @param {{href: string, label: string, icon: IconName}} target
 * @param {boolean} isCurrent
 */
export function navigationLink({ href, label, icon: name }, isCurrent) {
  return h("a", { href, ariaCurrent: isCurrent ? "page" : null }, icon(name), label);
}

/**
 * @param {Tone} tone
 * @param {string} text
 */
export const badge = (tone, text) => h("span", `badge ${tone}`, text);

/**
 * @param {Tone} tone
 * @param {Child[]} content
 */
export function banner(tone, ...content) {
  const properties = { className: `banner ${tone}`, role: tone === "error" ? "alert" : "status" };
  return h("div", properties, icon(tone), h("div", "banner-content", ...content));
}

/**
 * Renders the `code spans` in a message of the server.
 * @param {string} text
 */
export function withCode(text) {
  return h(
    "span",
    {},
    ...text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part)),
  );
}

/**
 * @param {string} label
 * @param {number} value
 * @param {number} max
 * @param {Tone} tone
 */
export function progressBar(label, value, max, tone = "info") {
  return h("progress", { className: tone, ariaLabel: label, max: max || 1, value });
}

/**
 * A bar that changes its colour as a resource runs out.
 * @param {string} label
 * @param {number} used
 * @param {number} limit
 */
export function usageBar(label, used, limit) {
  const tone = used >= limit ? "error" : used >= 0.9 * limit ? "warning" : "info";
  return progressBar(label, used, limit, tone);
}

/**
 * @param {string} title
 * @param {Child} content
 * @param {Child[]} actions
 */
export function card(title, content, ...actions) {
  const header = h("header", {}, h("h2", {}, title), h("div", "actions", ...actions));
  return h("section", { className: "card", ariaLabel: title }, header, content);
}

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {string} [className] `numeric` aligns right; `optional` hides the column on phones.
 */

/**
 * A table that shows a bounded number of rows, and more on request.
 * @template Row
 * @param {Row[]} rows
 * @param {Column<Row>[]} columns
 * @param {{empty: string, pageSize?: number}} options
 */
export function dataTable(rows, columns, { empty, pageSize = 100 }) {
  if (rows.length === 0) return h("p", "placeholder", empty);
  const titles = columns.map(({ title, className = "" }) => h("th", className, title));
  const body = h("tbody");
  const progress = h("span");
  const footer = h("footer", "table-footer", progress, button("Show more", showMore));

  function showMore() {
    for (const row of rows.slice(body.rows.length, body.rows.length + pageSize)) {
      const cells = columns.map(({ cell, className = "" }) => h("td", className, cell(row)));
      body.append(h("tr", {}, ...cells));
    }
    progress.textContent = `${number(body.rows.length)} of ${number(rows.length)}`;
    footer.hidden = body.rows.length === rows.length;
  }

  showMore();
  return h("div", {}, h("table", {}, h("thead", {}, h("tr", {}, ...titles)), body), footer);
}

/**
 * A labelled form control.
 * @param {string} label
 * @param {HTMLInputElement} input
 * @param {string} [hint]
 */
export function field(label, input, hint) {
  const note = hint && h("small", {}, hint);
  if (!["checkbox", "radio"].includes(input.type)) {
    return h("div", "field", h("label", {}, label, input), note);
  }
  const choice = h("label", "check", input, label);
  return note ? h("div", "choice", choice, note) : choice;
}

/**
 * Shows or hides the field of an input. A hidden input is disabled, so that it is not validated.
 * @param {HTMLElement} element
 * @param {boolean} isShown
 */
export function showField(element, isShown) {
  element.hidden = !isShown;
  for (const input of element.querySelectorAll("input")) input.disabled = !isShown;
}

/**
 * A list of what an action affects. Of a long one, it shows the start.
 * @template Item
 * @param {Item[]} items
 * @param {(item: Item) => Child} describe
 */
export function bulletList(items, describe) {
  const rows = items.slice(0, BULLETS_MAX).map((item) => h("li", {}, describe(item)));
  const omitted = items.length - rows.length;
  return h("ul", "bullets", ...rows, omitted > 0 && h("li", {}, `… and ${number(omitted)} more`));
}

/** @param {Partial<HTMLInputElement>} [properties] */
export function textInput(properties) {
  return h("input", {
    type: "text",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: false,
    ...properties,
  });
}

export const checkbox = () => h("input", { type: "checkbox" });
