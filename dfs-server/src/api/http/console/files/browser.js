// The file browser: connects the listing, the table, the search and the commands.

import { fill, h } from "../lib/dom.js";
import { count, messageOf, number, quoted } from "../lib/format.js";
import { parent, splitSnapshot } from "../lib/paths.js";
import {
  banner,
  button,
  checkbox,
  field,
  iconButton,
  textInput,
  withCode,
} from "../lib/widgets.js";
import { commandsFor, createDirectory } from "./commands.js";
import { directoryFrame, snapshotLabel } from "./frame.js";
import { Listing } from "./listing.js";
import { acceptDrops, pickFiles } from "./local-files.js";
import { showPreview } from "./preview.js";
import { restoreFromSnapshot } from "./restore.js";
import { FileTable } from "./table.js";
import { upload } from "./upload.js";

/** @import { Context, Entry } from "../types.js" */
/** @import { LocalItem } from "./local-files.js" */

/** @param {Context} context */
export const browserView = (context) => new Browser(context).element;

class Browser {
  #context;
  #commands;
  #table;
  #listing;
  /** @type {Listing | null} The whole subtree, from the first search in subdirectories on. */
  #subtree = null;

  #search = textInput({
    type: "search",
    placeholder: "Search",
    ariaLabel: "Search",
    oninput: () => this.#draw({ rewind: true }),
  });
  #recursive = Object.assign(checkbox(), { onchange: () => this.#draw({ rewind: true }) });
  #directoryActions = h("div", "actions");
  #selectionActions = h("div", "actions selection");
  #status = h("div", "panel");

  /** @param {Context} context */
  constructor(context) {
    const { directory, identity, signal } = context;
    const past = splitSnapshot(directory);
    this.#context = context;
    this.#commands = commandsFor(context, {
      onChange: () => this.#refresh(),
      directorySize: () => (this.#isRecursive ? NaN : this.#listing.size),
    });
    this.#table = new FileTable({
      commands: this.#commands,
      onOpen: (entry) => this.#open(entry),
      onSort: () => this.#draw({ rewind: true }),
      onSelect: () => this.#drawSelection(),
    });
    this.#listing = this.#list({ recursive: false, watch: !past });

    const search = h(
      "div",
      { className: "search", role: "search" },
      this.#search,
      field("In subdirectories", this.#recursive),
    );
    const toolbar = h("div", "toolbar", search, this.#directoryActions, this.#selectionActions);
    const card = h("section", "card", toolbar, this.#status, this.#table.element);
    this.element = directoryFrame(context, "", past && pastBanner(past, !identity.read_only), card);

    if (!past && !identity.read_only) this.#enableChanges(card);
    document.addEventListener("keydown", (event) => this.#onKey(event), { signal });
    this.#draw();
  }

  get #isRecursive() {
    return this.#recursive.checked && this.#search.value !== "";
  }

  /** @param {{recursive: boolean, watch: boolean}} options */
  #list(options) {
    const { directory, signal } = this.#context;
    return new Listing(directory, { ...options, signal, onChange: () => this.#draw() });
  }

  /** @param {HTMLElement} dropZone */
  #enableChanges(dropZone) {
    const { directory, signal } = this.#context;
    const refresh = () => this.#refresh();
    /** @param {LocalItem[]} items */
    const send = (items) => upload(directory, items).then(refresh);
    this.#directoryActions.append(
      button("New directory", () => createDirectory(directory).then(refresh), { icon: "add" }),
      button("Upload directory", () => pickFiles({ directory: true }, send), { icon: "directory" }),
      button("Upload files", () => pickFiles({ directory: false }, send), {
        icon: "upload",
        kind: "primary",
      }),
    );
    acceptDrops(dropZone, send, signal);
  }

  #refresh() {
    this.#listing.refresh();
    if (this.#isRecursive) this.#subtree?.refresh();
    else this.#subtree = null;
  }

  /** @param {Entry} entry */
  #open(entry) {
    if (entry.isDirectory) location.hash = entry.node.url_path;
    else showPreview(entry, this.#commands);
  }

  #draw({ rewind = false } = {}) {
    const listing = this.#isRecursive
      ? (this.#subtree ??= this.#list({ recursive: true, watch: false }))
      : this.#listing;
    const entries = listing.isLoaded ? listing.select(this.#table.order, this.#search.value) : [];
    this.#table.show(entries, { rewind });
    fill(this.#status, this.#describe(listing, entries.length));
    this.#directoryActions.inert = Boolean(this.#listing.error);
  }

  /**
   * Explains why the table is empty or incomplete.
   * @param {Listing} listing
   * @param {number} matches
   */
  #describe({ error, isLoaded, progress, unreadable }, matches) {
    if (error) {
      return banner(
        "error",
        h("strong", {}, "Cannot list this directory"),
        h("p", {}, withCode(messageOf(error))),
      );
    }
    if (!isLoaded)
      return h("p", "placeholder", progress ? `Loading… ${number(progress)} entries` : "Loading…");
    if (unreadable > 0) {
      return banner(
        "warning",
        `Subdirectories that you may not read were not searched: ${number(unreadable)}.`,
      );
    }
    if (matches > 0) return null;
    const query = this.#search.value;
    return h(
      "p",
      "placeholder",
      query ? `No name contains ${quoted(query)}.` : "This directory is empty.",
    );
  }

  #drawSelection() {
    const { selection } = this.#table;
    const buttons = this.#commands
      .filter((command) => command.accepts(selection))
      .map(({ label, icon, kind, run }) =>
        button(label, () => run(this.#table.selection), { icon, kind }),
      );
    this.#directoryActions.hidden = selection.length > 0;
    this.#selectionActions.hidden = selection.length === 0;
    // Changes by other clients must not replace a button that has the focus.
    const summary = `${count(selection.length, "item")} selected`;
    const text = summary + buttons.map((element) => element.textContent).join("");
    if (text === this.#selectionActions.textContent) return;
    const clear = iconButton("close", "Clear selection", () => this.#table.clearSelection());
    fill(this.#selectionActions, h("strong", {}, summary), ...buttons, clear);
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const { key, target, ctrlKey, metaKey, altKey, defaultPrevented } = event;
    if (defaultPrevented || ctrlKey || metaKey || altKey || document.querySelector("dialog[open]"))
      return;
    const isTyping = target === this.#search;
    if (key === "ArrowDown" || (isTyping && key === "Enter")) this.#table.focus();
    else if (key === "/" && !isTyping) this.#search.select();
    else if (key === "Backspace" && !isTyping) location.hash = parent(this.#context.directory);
    else return;
    event.preventDefault();
  }
}

/**
 * @param {{snapshot: string, livePath: string}} past
 * @param {boolean} mayRestore
 */
function pastBanner({ snapshot, livePath }, mayRestore) {
  const element = banner(
    "info",
    h("strong", {}, `Earlier state: ${snapshotLabel(snapshot)}`),
    h(
      "p",
      {},
      "This view is read-only. ",
      h("a", { href: `#${livePath}` }, "Return to the current files"),
    ),
  );
  const restore = () => restoreFromSnapshot(livePath, snapshot, true);
  if (mayRestore) element.append(button("Restore this directory", restore, { icon: "restore" }));
  return element;
}
