// What a deletion or a purge affects, for the dialogs that confirm them.

import { h } from "../lib/dom.js";
import { accountName, bytes, count, quoted } from "../lib/format.js";
import { bulletList } from "../lib/widgets.js";
import { allEntries, total } from "./usage.js";

/** @import { Entry, Purge, Usage } from "../types.js" */

/**
 * @param {Entry[]} entries
 * @param {boolean} hasHistory
 */
export function describeDeletion(entries, hasHistory) {
  const scope = entries.some((entry) => entry.isDirectory)
    ? "Directories are deleted with all their contents, including the files of other users. "
    : "";
  const recovery = hasHistory
    ? "The Trash tab shows what can be restored."
    : "This cannot be undone.";
  return [bulletList(entries, describeEntry), h("p", {}, scope + recovery)];
}

/** @param {Entry} entry */
function describeEntry({ node, isDirectory, size }) {
  const owner = node.uid === undefined ? "" : ` of ${accountName(node.user, node.uid)}`;
  const element = h("span", {}, quoted(node.path) + owner);
  if (node.kind === "file") element.append(`: ${bytes(size)}`);
  if (isDirectory) {
    element.append(": a directory");
    // A server without history has no counts. The statement is true without them.
    describeContents(node.url_path).then(
      (contents) => element.append(` with ${contents}`),
      () => {},
    );
  }
  return element;
}

/** @param {string} directory */
async function describeContents(directory) {
  /** @type {Usage[]} */
  const usage = await allEntries(`usage${directory}`);
  const bound = usage.some((entry) => entry.closed) ? "at least " : "";
  return `${bound}${count(total(usage, "files"), "file")}, ${bytes(total(usage, "bytes"))}`;
}

/**
 * @param {Purge} purge
 * @param {string} place Where the items were, as the end of a sentence.
 * @param {boolean} isPrivileged Whether the purge covers the files of all users.
 */
export function describePurge(purge, place, isPrivileged) {
  const whose = isPrivileged
    ? "This covers the deleted files of all users."
    : "This covers only files that you own. Those of other users stay in the trash.";
  /** @param {{entries: number, bytes: number}} part */
  const amount = (part) => `${count(part.entries, "item")} (${bytes(part.bytes)})`;
  return [
    h("p", {}, `Permanently delete ${amount(purge)} ${place}? ${whose}`),
    bulletList(purge.owners, (owner) => `${accountName(owner.user, owner.uid)}: ${amount(owner)}`),
    h(
      "p",
      {},
      "Their earlier versions are deleted too, except in snapshots. This cannot be undone.",
    ),
  ];
}
