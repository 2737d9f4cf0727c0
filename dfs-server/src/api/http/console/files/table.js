// The file table: one page of rows, with sorting controls, selection and keyboard navigation.

import { h, reconcile } from "../lib/dom.js";
import { bytes, number, ownership, printable, time } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { iconButton } from "../lib/widgets.js";
import { isImage } from "./preview.js";

/** @import { Entry, Order } from "../types.js" */
/** @import { Command } from "./commands.js" */

const PAGE_SIZE = 100;

const COLUMNS = /** @type {const} */ ([
  { key: "name", title: "Name", className: "name" },
  { key: "size", title: "Size", className: "size numeric" },
  { key: "time", title: "Modified", className: "time optional" },
]);

/** @param {Entry} entry */
const idOf = (entry) => entry.node.url_path;

export class FileTable {
  /** @type {Order} */
  order = { key: "name", descending: false };

  /** @type {Entry[]} The entries of all pages. */
  #entries = [];
  /** @type {Set<string>} */
  #selected = new Set();
  /** The index of the row that takes the keyboard focus. It determines the page. */
  #cursor = 0;
  /** The entry at which a range selection starts. */
  #anchor = "";
  /** @type {WeakMap<Entry, {row: HTMLElement, box: HTMLInputElement}>} */
  #rows = new WeakMap();
  #options;

  #body = h("tbody", { onkeydown: (event) => this.#onKey(event) });
  #selectAll = h("input", {
    type: "checkbox",
    ariaLabel: "Select all",
    onchange: () => this.#setAll(this.#selectAll.checked),
  });
  #titles = COLUMNS.map(({ key, title, className }) =>
    h("th", className, h("button", { onclick: () => this.#sortBy(key) }, title)),
  );
  #range = h("span", { role: "status" });
  #previous = iconButton("previous", "Previous page", () => this.#turnPage(-1));
  #next = iconButton("next", "Next page", () => this.#turnPage(1));

  element = h(
    "div",
    {},
    h(
      "table",
      { className: "files", role: "grid", ariaLabel: "Files", ariaMultiSelectable: "true" },
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          h("th", "select", this.#selectAll),
          ...this.#titles,
          h("th", "owner", "Owner"),
          h("td", "shortcuts optional"),
        ),
      ),
      this.#body,
    ),
    h("footer", "table-footer", this.#range, h("div", "actions", this.#previous, this.#next)),
  );

  /**
   * @param {object} options
   * @param {Command[]} options.commands
   * @param {(entry: Entry) => void} options.onOpen
   * @param {() => void} options.onSort
   * @param {() => void} options.onSelect
   */
  constructor(options) {
    this.#options = options;
  }

  /** The selected entries, in the order of the table. */
  get selection() {
    if (this.#selected.size === 0) return [];
    return this.#entries.filter((entry) => this.#selected.has(idOf(entry)));
  }

  /**
   * Replaces the entries. Entries that disappear are deselected, so that no command affects them.
   * @param {Entry[]} entries
   * @param {{rewind: boolean}} options Whether to return to the first page.
   */
  show(entries, { rewind }) {
    const current = this.#entries.at(this.#cursor);
    const hasFocus = this.#body.contains(document.activeElement);
    const moved =
      current && hasFocus ? entries.findIndex((entry) => idOf(entry) === idOf(current)) : -1;
    this.#entries = entries;
    this.#selected = new Set(this.selection.map(idOf));
    this.#moveCursor(rewind ? 0 : moved >= 0 ? moved : this.#cursor);
    this.#options.onSelect();
  }

  focus() {
    const entry = this.#entries.at(this.#cursor);
    if (entry) this.#rowOf(entry).row.focus();
  }

  clearSelection() {
    this.#setAll(false);
  }

  /** @param {number} index */
  #moveCursor(index) {
    this.#cursor = Math.max(0, Math.min(index, this.#entries.length - 1));
    this.#draw();
  }

  get #pageStart() {
    return this.#cursor - (this.#cursor % PAGE_SIZE);
  }

  /** @param {number} step */
  #turnPage(step) {
    this.#moveCursor(this.#pageStart + step * PAGE_SIZE);
    this.focus();
  }

  /** @param {Order["key"]} key */
  #sortBy(key) {
    this.order = {
      key,
      descending: key === this.order.key ? !this.order.descending : key !== "name",
    };
    this.#options.onSort();
  }

  #draw() {
    const hadFocus = this.#body.contains(document.activeElement);
    const total = this.#entries.length;
    const start = this.#pageStart;
    const rows = this.#entries.slice(start, start + PAGE_SIZE).map((entry, offset) => {
      const { row, box } = this.#rowOf(entry);
      box.checked = this.#selected.has(idOf(entry));
      row.ariaSelected = String(box.checked);
      row.tabIndex = start + offset === this.#cursor ? 0 : -1;
      return row;
    });
    reconcile(this.#body, rows);
    if (hadFocus) rows.at(this.#cursor - start)?.focus({ preventScroll: true });

    const direction = this.order.descending ? "descending" : "ascending";
    this.#titles.forEach((title, index) => {
      title.ariaSort = COLUMNS[index].key === this.order.key ? direction : null;
    });
    this.#selectAll.checked = total > 0 && this.#selected.size === total;
    this.#selectAll.indeterminate = this.#selected.size > 0 && this.#selected.size < total;
    this.#range.textContent = `${number(start + 1)}–${number(start + rows.length)} of ${number(total)}`;
    this.#previous.disabled = start === 0;
    this.#next.disabled = start + PAGE_SIZE >= total;
    this.element.hidden = total === 0;
  }

  /** @param {Entry} entry */
  #rowOf(entry) {
    const row = this.#rows.get(entry) ?? this.#createRow(entry);
    this.#rows.set(entry, row);
    return row;
  }

  /** @param {Entry} entry */
  #createRow(entry) {
    const { node, isDirectory } = entry;
    const name = printable(entry.name);
    const box = h("input", { type: "checkbox", tabIndex: -1, ariaLabel: `Select ${name}` });
    const href = `${isDirectory ? "#" : "v1/files"}${node.url_path}`;
    const link = h("a", { href, tabIndex: -1 }, icon(iconOf(entry)), h("bdi", {}, name));
    link.onclick = (event) => {
      if (event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      this.#options.onOpen(entry);
    };
    const shortcuts = this.#options.commands
      .filter((command) => command.accepts([entry]))
      .map((command) =>
        iconButton(command.icon, `${command.label} ${name}`, () => command.run([entry])),
      );
    // The keyboard reaches the same commands through the selection.
    for (const shortcut of shortcuts) shortcut.tabIndex = -1;

    const row = h(
      "tr",
      {},
      h("td", "select", box),
      h("td", "name", link),
      h("td", "size numeric muted", node.kind === "file" && bytes(entry.size)),
      h("td", "time optional muted", time(node.mtime)),
      h("td", "owner muted", ownership(node)),
      h("td", "shortcuts optional", ...shortcuts),
    );
    row.addEventListener("focusin", () => (this.#cursor = this.#entries.indexOf(entry)));
    row.onclick = ({ target, shiftKey }) => {
      if (target instanceof Element && target.closest("a, button")) return;
      this.#cursor = this.#entries.indexOf(entry);
      if (shiftKey) this.#selectRange();
      else this.#toggle(entry);
    };
    return { row, box };
  }

  /** @param {Entry} entry */
  #toggle(entry) {
    this.#anchor = idOf(entry);
    if (!this.#selected.delete(this.#anchor)) this.#selected.add(this.#anchor);
    this.#selectionChanged();
  }

  /** Adds the entries from the anchor to the cursor. */
  #selectRange() {
    const anchor = this.#entries.findIndex((entry) => idOf(entry) === this.#anchor);
    const ends = [anchor < 0 ? this.#cursor : anchor, this.#cursor];
    for (const entry of this.#entries.slice(Math.min(...ends), Math.max(...ends) + 1)) {
      this.#selected.add(idOf(entry));
    }
    this.#selectionChanged();
  }

  /** @param {boolean} selected */
  #setAll(selected) {
    this.#selected = new Set(selected ? this.#entries.map(idOf) : []);
    this.#selectionChanged();
  }

  #selectionChanged() {
    this.#draw();
    this.#options.onSelect();
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const entry = this.#entries.at(this.#cursor);
    if (!entry || event.altKey) return;
    const destination = this.#destinationOf(event.key);
    const command = this.#options.commands.find(({ key }) => key === event.key);
    if (event.ctrlKey || event.metaKey) {
      if (event.key !== "a") return;
      this.#setAll(true);
    } else if (destination !== undefined) {
      this.#anchor = idOf(entry);
      this.#moveCursor(destination);
      if (event.shiftKey) this.#selectRange();
      this.focus();
    } else if (command) {
      const targets = this.#selected.size > 0 ? this.selection : [entry];
      if (command.accepts(targets)) this.#run(command, targets);
    } else if (event.key === " ") this.#toggle(entry);
    else if (event.key === "Enter") this.#options.onOpen(entry);
    else if (event.key === "Escape") this.#setAll(false);
    else return;
    event.preventDefault();
  }

  /**
   * A dialog cannot return the focus to a row that was removed while it was open.
   * @param {Command} command
   * @param {Entry[]} targets
   */
  async #run(command, targets) {
    await command.run(targets);
    if (document.activeElement === document.body) this.focus();
  }

  /**
   * @param {string} key
   * @returns {number | undefined}
   */
  #destinationOf(key) {
    return {
      ArrowUp: this.#cursor - 1,
      ArrowDown: this.#cursor + 1,
      PageUp: this.#cursor - PAGE_SIZE,
      PageDown: this.#cursor + PAGE_SIZE,
      Home: 0,
      End: this.#entries.length - 1,
    }[key];
  }
}

/** @param {Entry} entry */
function iconOf({ node, isDirectory }) {
  if (isDirectory) return "directory";
  if (node.kind === "symbolic link") return "link";
  return isImage(node) ? "image" : "file";
}
