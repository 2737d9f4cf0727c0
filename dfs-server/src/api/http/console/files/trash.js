// The trash of a directory and its subdirectories.

import { get, send } from "../lib/api.js";
import { formDialog } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { accountName, bytes, count, printable, quoted, time } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { notify } from "../lib/notices.js";
import { panel } from "../lib/panel.js";
import { decode } from "../lib/paths.js";
import { banner, button, card, dataTable, iconButton } from "../lib/widgets.js";
import { describePurge } from "./deletion.js";
import { directoryFrame } from "./frame.js";
import { restoreDialog } from "./restore.js";

/** @import { Context, Purge, TrashEntry } from "../types.js" */

const RESTORE_EFFECT = "It returns to its place. Nothing is overwritten.";

/** @param {Context} context */
export function trashView(context) {
  const { directory, identity, signal } = context;

  /** @type {(entry: TrashEntry) => HTMLElement} */
  function actions({ url_path: path, id, time: deleted }) {
    const restore = () =>
      restoreDialog(path, { trash: true, id }, RESTORE_EFFECT).then(list.reload);
    const place = `from the deletion of ${quoted(decode(path))} on ${time(deleted)}`;
    const remove = () => purge(`${path}?id=${id}`, place, context).then(list.reload);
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
          {
            title: "Owner",
            className: "optional muted",
            cell: (entry) => accountName(entry.owner_name, entry.owner),
          },
          { title: "Deleted", className: "muted", cell: (entry) => time(entry.time) },
          {
            title: "Deleted by",
            className: "optional muted",
            cell: (entry) => accountName(entry.remover_name, entry.remover),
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
  const everything = `from the trash at or below ${quoted(decode(directory))}`;
  const empty = () => purge(directory, everything, context).then(list.reload);
  const emptyTrash = button("Empty trash", empty, {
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
 * Confirms a purge. If the trash grows meanwhile, it asks again with the new figures. A busy trash
 * grows all the time, so only the files of a further user cause a third question.
 * @param {string} target The path, with the query that selects one entry.
 * @param {string} place
 * @param {Context} context
 */
async function purge(target, place, { identity, signal }) {
  /** @returns {Promise<Purge>} */
  const preview = async () => (await get(`trash${target}`)).purge;
  let shown = await preview();
  let hasAskedAgain = false;
  if (signal.aborted) return;
  const effect = h("div", "stack", ...describePurge(shown, place, identity.privileged));
  await formDialog({
    title: "Delete permanently?",
    content: [effect],
    submit: "Delete permanently",
    danger: true,
    action: async () => {
      const current = await preview();
      const hasNewOwner = current.owners.some(
        ({ uid }) => !shown.owners.some((owner) => owner.uid === uid),
      );
      if (hasNewOwner || (!hasAskedAgain && current.entries > shown.entries)) {
        [shown, hasAskedAgain] = [current, true];
        fill(effect, ...describePurge(shown, place, identity.privileged));
        throw new Error("The trash has changed. Check the new figures, and confirm again.");
      }
      const { purged } = await send("DELETE", `trash${target}`);
      notify(purged > 0 ? "ok" : "info", `Permanently deleted ${count(purged, "item")}`);
    },
  });
}
