// Collects files and directories of the user's machine, from a picker or from a drop.

import { h } from "../lib/dom.js";

/**
 * @typedef {object} LocalItem
 * @property {string} path The path relative to the destination, not encoded.
 * @property {File | null} file Null for a directory.
 */

/**
 * Opens the browser's picker. It does not report empty directories.
 * @param {{directory: boolean}} options
 * @param {(items: LocalItem[]) => void} onPick
 */
export function pickFiles({ directory }, onPick) {
  const input = h("input", { type: "file", multiple: true, webkitdirectory: directory });
  input.onchange = () => {
    const files = [...(input.files ?? [])];
    onPick(files.map((file) => ({ path: file.webkitRelativePath || file.name, file })));
  };
  input.click();
}

/**
 * Accepts files that are dropped anywhere in the window.
 * @param {HTMLElement} zone The element to highlight meanwhile.
 * @param {(items: LocalItem[]) => void} onDrop
 * @param {AbortSignal} signal
 */
export function acceptDrops(zone, onDrop, signal) {
  /** @param {DragEvent} event */
  function over(event) {
    if (!event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    zone.classList.add("dropping");
  }

  /** @param {DragEvent} event */
  async function drop(event) {
    if (!event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    zone.classList.remove("dropping");
    // The data transfer is readable only until the first `await`.
    const roots = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry());
    const items = [];
    for (const root of roots) if (root) for await (const item of walk(root)) items.push(item);
    onDrop(items);
  }

  document.addEventListener("dragover", over, { signal });
  document.addEventListener("dragleave", () => zone.classList.remove("dropping"), { signal });
  document.addEventListener("drop", drop, { signal });
}

/**
 * @param {FileSystemEntry} entry
 * @returns {AsyncGenerator<LocalItem>}
 */
async function* walk(entry) {
  const path = entry.fullPath.slice(1);
  if (entry.isFile) {
    const fileEntry = /** @type {FileSystemFileEntry} */ (entry);
    yield { path, file: await new Promise((resolve, reject) => fileEntry.file(resolve, reject)) };
    return;
  }
  yield { path, file: null };
  const reader = /** @type {FileSystemDirectoryEntry} */ (entry).createReader();
  for (;;) {
    /** @type {FileSystemEntry[]} */
    const batch = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (batch.length === 0) return;
    for (const child of batch) yield* walk(child);
  }
}
