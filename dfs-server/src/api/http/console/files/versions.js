// The dialog with the earlier versions of a file.

import { get } from "../lib/api.js";
import { openDialog } from "../lib/dialogs.js";
import { bytes, ownership, printable, quoted, time } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { decode } from "../lib/paths.js";
import { badge, button, dataTable } from "../lib/widgets.js";
import { displayName } from "./frame.js";
import { restoreDialog } from "./restore.js";

/** @import { Version } from "../types.js" */

/**
 * @param {string} path
 * @param {boolean} mayRestore
 * @param {() => void} onRestored
 */
export function showVersions(path, mayRestore, onRestored) {
  const { element, close, signal } = openDialog(`Versions of ${quoted(displayName(path))}`, "wide");

  /** @param {Version} version */
  async function restore({ id, mtime }) {
    const effect = `The version of ${time(mtime)} replaces the current contents of ${quoted(decode(path))}.`;
    if (!(await restoreDialog(path, { version: id }, effect))) return;
    close();
    onRestored();
  }

  /** @param {Version} version */
  function action(version) {
    if (version.source === "current") return badge("ok", "current");
    return mayRestore && button("Restore", () => restore(version), { icon: "restore" });
  }

  const list = panel({
    signal,
    load: () => get(`versions${path}`, signal),
    render: (/** @type {Version[]} */ versions) => [
      dataTable(
        [...versions].reverse(),
        [
          { title: "Modified", cell: ({ mtime }) => time(mtime) },
          { title: "Size", className: "numeric", cell: ({ size }) => bytes(size ?? 0) },
          { title: "Owner", className: "optional muted", cell: ownership },
          { title: "Source", className: "optional muted", cell: ({ source }) => printable(source) },
          { title: "", className: "row-buttons", cell: action },
        ],
        { empty: "This file has no recorded versions." },
      ),
    ],
  });
  element.append(list.element);
}
