// The complete contents of a directory, kept current through the server's change stream.
//
// The server lists entries in no useful order, so sorting and searching need all of them.

import { get, pages } from "../lib/api.js";
import { number } from "../lib/format.js";
import { poll } from "../lib/panel.js";
import { components } from "../lib/paths.js";

/** @import { Entry, FileNode, Order } from "../types.js" */

/** How long the first load waits for the stream, which a buffering proxy can stall. */
const READY_WAIT_MS = 1500;
const RECONNECT_MS = 5000;
const VERIFY_MS = 5000;
/** Changes within this time cause one notification. */
const BATCH_MS = 50;
/** Bounds the memory of the tab. */
const ENTRIES_MAX = 1_000_000;

const compareNames = new Intl.Collator(undefined, { numeric: true }).compare;

/** @param {string} text */
const searchKey = (text) => text.normalize().toLowerCase();

export class Listing {
  /** Whether the entries are complete. */
  isLoaded = false;
  /** The number of entries that the running load has received. */
  progress = 0;
  /** The number of subdirectories that a recursive listing could not read. */
  unreadable = 0;
  /** @type {unknown} */
  error = null;

  /** @type {Map<string, Entry>} */
  #entries = new Map();
  /** @type {Entry[]} The entries, followed by new ones. It may still hold replaced ones. */
  #sorted = [];
  /** @type {Order | null} The order of `#sorted`; null after a change. */
  #order = null;
  /** @type {(() => void)[] | null} The changes since the start of the running load. */
  #backlog = null;
  #needsReload = false;
  /** @type {EventSource | null} */
  #stream = null;
  #isLive = false;
  /** @type {number | null | undefined} The directory's last known inode; null if inaccessible. */
  #inode;
  #streamTimer = 0;
  #batchTimer = 0;
  #directory;
  #depth;
  #options;

  /**
   * @param {string} directory
   * @param {object} options
   * @param {boolean} options.recursive Include subdirectories. This excludes `watch`.
   * @param {boolean} options.watch
   * @param {() => void} options.onChange
   * @param {AbortSignal} options.signal
   */
  constructor(directory, options) {
    this.#directory = directory;
    this.#depth = components(directory).length;
    this.#options = options;
    const { watch, signal } = options;
    if (!watch || document.hidden) this.#load();
    if (!watch) return;
    // The server allows only a limited number of streams, so a hidden tab gives up its own.
    const followVisibility = () => (document.hidden ? this.#disconnect() : this.#connect());
    document.addEventListener("visibilitychange", followVisibility, { signal });
    signal.addEventListener("abort", () => this.#disconnect());
    followVisibility();
    poll(() => this.#verifyDirectory(), VERIFY_MS, signal);
  }

  /** The number of entries. */
  get size() {
    return this.#entries.size;
  }

  /** Picks up a change that this console has made, unless the stream reports it anyway. */
  refresh() {
    if (!this.#isLive || this.error) this.#load();
  }

  /**
   * Returns the entries whose name contains `query`, directories first.
   * @param {Order} order
   * @param {string} query
   */
  select(order, query) {
    if (this.#order !== order) {
      // After a few changes, the array is almost in order, and sorting it takes linear time.
      this.#sorted = this.#sorted
        .filter((entry) => this.#entries.get(entry.node.url_path) === entry)
        .sort(comparator(order));
      this.#order = order;
    }
    const key = searchKey(query);
    return this.#sorted.filter((entry) => entry.searchKey.includes(key));
  }

  #connect() {
    this.#disconnect();
    const stream = new EventSource(`v1/changes${this.#directory}?recursive=false`);
    this.#stream = stream;
    this.#streamTimer = setTimeout(() => this.#load(), READY_WAIT_MS);
    // Only changes after `ready` are reported, so each one requires a load.
    stream.addEventListener("ready", () => {
      clearTimeout(this.#streamTimer);
      this.#isLive = true;
      this.#load();
    });
    stream.addEventListener("changed", ({ data }) =>
      this.#apply(() => this.#put(JSON.parse(data))),
    );
    stream.addEventListener("removed", ({ data }) =>
      this.#apply(() => this.#entries.delete(JSON.parse(data).url_path)),
    );
    // A stream does not reveal why it failed. The load does, if the directory is the cause.
    stream.addEventListener("error", () => {
      if (this.#isLive || (!this.isLoaded && !this.#backlog)) this.#load();
      this.#disconnect();
      this.#streamTimer = setTimeout(() => this.#connect(), RECONNECT_MS);
    });
  }

  /** The stream does not report that the directory itself was removed, renamed or replaced. */
  async #verifyDirectory() {
    const { signal } = this.#options;
    const inode = await get(`stat${this.#directory}`, signal).then(
      (node) => node.inode,
      () => null,
    );
    const hasChanged =
      inode === null ? this.isLoaded : this.#inode !== undefined && inode !== this.#inode;
    this.#inode = inode;
    if (!hasChanged || signal.aborted || document.hidden) return;
    if (inode === null) this.#load();
    else this.#connect();
  }

  #disconnect() {
    clearTimeout(this.#streamTimer);
    this.#stream?.close();
    this.#isLive = false;
  }

  /** @param {() => void} change */
  #apply(change) {
    change();
    this.#backlog?.push(change);
    this.#order = null;
    this.#batchTimer ||= setTimeout(() => this.#notify(), BATCH_MS);
  }

  /** @param {FileNode} node */
  #put(node) {
    const names = components(node.path).slice(this.#depth);
    if (names.length === 0) return;
    const isDirectory = node.kind === "directory";
    const entry = {
      node,
      name: names.join("/"),
      searchKey: searchKey(names[names.length - 1]),
      isDirectory,
      size: isDirectory ? 0 : (node.size ?? 0),
      time: Date.parse(node.mtime ?? "") || 0,
    };
    this.#entries.set(node.url_path, entry);
    this.#sorted.push(entry);
  }

  async #load() {
    if (this.#backlog) {
      this.#needsReload = true;
      return;
    }
    const backlog = (this.#backlog = /** @type {(() => void)[]} */ ([]));
    /** @type {FileNode[]} */
    let nodes = [];
    try {
      nodes = await this.#fetchAll();
      this.error = null;
    } catch (error) {
      this.error = error;
    }
    this.#entries.clear();
    this.#sorted = [];
    this.#order = this.#backlog = null;
    for (const node of nodes) this.#put(node);
    for (const change of backlog) change();
    this.isLoaded = !this.error;
    this.#notify();
    if (this.#needsReload) {
      this.#needsReload = false;
      this.#load();
    }
  }

  async #fetchAll() {
    const { recursive, signal } = this.#options;
    /** @type {FileNode[]} */
    const nodes = [];
    this.unreadable = 0;
    for await (const page of pages(
      `list${this.#directory}`,
      { recursive: `${recursive}` },
      signal,
    )) {
      this.progress = nodes.push(...page.entries);
      this.unreadable += page.closed.length;
      if (nodes.length > ENTRIES_MAX) {
        throw new Error(`The console cannot list more than ${number(ENTRIES_MAX)} entries.`);
      }
      if (!this.isLoaded) this.#notify();
    }
    return nodes;
  }

  #notify() {
    clearTimeout(this.#batchTimer);
    this.#batchTimer = 0;
    if (!this.#options.signal.aborted) this.#options.onChange();
  }
}

/**
 * @param {Order} order
 * @returns {(a: Entry, b: Entry) => number}
 */
function comparator({ key, descending }) {
  const sign = descending ? -1 : 1;
  return (a, b) =>
    Number(b.isDirectory) - Number(a.isDirectory) ||
    sign * ((key === "name" ? 0 : a[key] - b[key]) || compareNames(a.name, b.name));
}
