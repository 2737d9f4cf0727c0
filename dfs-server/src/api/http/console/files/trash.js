// The trash of a directory and its subdirectories.

import { get, send } from "../lib/api.js";
import { formDialog } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { bytes, count, printable, quoted, time } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { panel } from "../lib/panel.js";
import { decode } from "../lib/paths.js";
import { banner, button, card, dataTable, iconButton } from "../lib/widgets.js";
import { directoryFrame } from "./frame.js";
import { restoreDialog } from "./restore.js";

/** @import { Context, TrashEntry } from "../types.js" */

const RESTORE_EFFECT = "It returns to its place. Nothing is overwritten.";

/** @param {Context} context */
export function trashView(context) {
  const { directory, identity, signal } = context;

  /** @type {(entry: TrashEntry) => HTMLElement} */
  function actions({ url_path: path, id }) {
    const restore = () =>
      restoreDialog(path, { trash: true, id }, RESTORE_EFFECT).then(list.reload);
    const subject = `This deleted copy of ${quoted(decode(path))} leaves`;
    const remove = () => purge(`${path}?id=${id}`, subject).then(list.reload);
    return h(
      "div",
      "actions",
      button("Restore", restore, { icon: "restore" }),
      iconButton("trash", "Delete permanently", remove),
    );
  }

  const list = panel({
    signal,
    load: () => get(`trash${directory}`, signal),
    render: (/** @type {{entries: TrashEntry[], omitted: number}} */ { entries, omitted }) => [
      omitted > 0 &&
        banner(
          "info",
          `Not listed: ${count(omitted, "item")}. Open the trash of a subdirectory to narrow the list.`,
        ),
      dataTable(
        [...entries].reverse(),
        [
          { title: "Path", cell: pathCell },
          {
            title: "Space used",
            className: "numeric optional muted",
            cell: (entry) => bytes(entry.bytes),
          },
          { title: "Deleted", className: "muted", cell: (entry) => time(entry.time) },
          {
            title: "Deleted by",
            className: "optional muted",
            cell: ({ remover }) =>
              remover === identity.uid ? printable(identity.user) : `user ID ${remover}`,
          },
          {
            title: "",
            className: "row-buttons",
            cell: (entry) => !identity.read_only && actions(entry),
          },
        ],
        { empty: "The trash is empty." },
      ),
    ],
  });
  const files = identity.privileged
    ? "The deleted files of all users"
    : "All deleted files that you own";
  const allFiles = `${files} at or below ${quoted(decode(directory))} leave`;
  const emptyTrash = button("Empty trash", () => purge(directory, allFiles).then(list.reload), {
    icon: "trash",
    kind: "danger",
  });
  return directoryFrame(
    context,
    "trash",
    card("Deleted files", list.element, !identity.read_only && emptyTrash),
  );
}

/** @param {TrashEntry} entry */
function pathCell({ kind, path }) {
  return h(
    "span",
    "with-icon",
    icon(kind === "directory" ? "directory" : "file"),
    h("bdi", {}, printable(path)),
  );
}

/**
 * @param {string} target The path, with the query that selects one entry.
 * @param {string} subject The start of the sentence that names what is deleted.
 */
function purge(target, subject) {
  const effect =
    `${subject} the trash and the earlier states, except in snapshots. ` + "This cannot be undone.";
  return formDialog({
    title: "Delete permanently?",
    content: [h("p", {}, effect)],
    submit: "Delete permanently",
    danger: true,
    action: () => send("DELETE", `trash${target}`),
  });
}
