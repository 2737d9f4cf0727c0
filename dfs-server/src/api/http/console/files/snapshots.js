// The earlier states of a directory: named snapshots and time travel.

import { get, send } from "../lib/api.js";
import { formDialog } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { accountName, printable, quoted, time } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { encode, inSnapshot } from "../lib/paths.js";
import { badge, button, card, dataTable, field, iconButton, textInput } from "../lib/widgets.js";
import { directoryFrame } from "./frame.js";
import { restoreFromSnapshot } from "./restore.js";

/** @import { Context, Snapshot } from "../types.js" */

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;

/** @type {[string, number][]} */
const SHORTCUTS = [
  ["10 minutes ago", 10 * MINUTE_MS],
  ["An hour ago", HOUR_MS],
  ["Yesterday", 24 * HOUR_MS],
];

/** @param {Snapshot} snapshot */
const creatorOf = ({ creator_name, creator }) => accountName(creator_name, creator);

/** @param {Context} context */
export function snapshotsView(context) {
  const { directory, identity, signal } = context;

  /**
   * The directory to browse or restore. A snapshot of an ancestor also contains this directory.
   * @param {Snapshot} snapshot
   */
  const scopeOf = ({ url_path: path }) => (path.length > directory.length ? path : directory);

  /** @param {Snapshot} snapshot */
  function nameCell(snapshot) {
    const href = `#${inSnapshot(scopeOf(snapshot), snapshot.name)}`;
    return h(
      "span",
      "with-icon",
      h("a", { href }, printable(snapshot.name)),
      snapshot.scheduled && badge("info", "scheduled"),
      snapshot.removed && badge("warning", "directory removed"),
    );
  }

  /** @type {(snapshot: Snapshot) => HTMLElement} */
  function actions(snapshot) {
    const restore = () =>
      restoreFromSnapshot(scopeOf(snapshot), snapshot.name, true).then(list.reload);
    return h(
      "div",
      "actions",
      button("Restore", restore, { icon: "restore" }),
      iconButton("trash", "Delete snapshot", () => remove(snapshot).then(list.reload)),
    );
  }

  const list = panel({
    signal,
    load: () => get(`snapshots${directory}`, signal),
    render: (/** @type {{snapshots: Snapshot[]}} */ { snapshots }) => [
      dataTable(
        [...snapshots].sort((a, b) => Date.parse(b.time) - Date.parse(a.time)),
        [
          { title: "Name", cell: nameCell },
          { title: "Directory", className: "optional muted", cell: ({ path }) => printable(path) },
          { title: "Taken", className: "muted", cell: (snapshot) => time(snapshot.time) },
          { title: "Taken by", className: "optional muted", cell: creatorOf },
          {
            title: "Expires",
            className: "optional muted",
            cell: ({ expires }) => (expires ? time(expires) : "never"),
          },
          {
            title: "",
            className: "row-buttons",
            cell: (snapshot) => !identity.read_only && actions(snapshot),
          },
        ],
        { empty: "This directory has no snapshots." },
      ),
    ],
  });
  const take = button("Take snapshot", () => create(directory).then(list.reload), {
    icon: "camera",
    kind: "primary",
  });
  return directoryFrame(
    context,
    "snapshots",
    card("Go back in time", timeTravelForm(directory)),
    card("Snapshots", list.element, !identity.read_only && take),
  );
}

/** @param {string} directory */
function timeTravelForm(directory) {
  /** @param {number} timeMs */
  const browse = (timeMs) =>
    (location.hash = inSnapshot(
      directory,
      `@${new Date(timeMs).toISOString().replace(/\.\d+/, "")}`,
    ));
  const input = h("input", {
    type: "datetime-local",
    step: "1",
    required: true,
    ariaLabel: "Time",
  });
  const shortcuts = SHORTCUTS.map(([label, ageMs]) =>
    button(label, () => browse(Date.now() - ageMs)),
  );
  const form = h(
    "form",
    "card-body",
    h(
      "p",
      "muted",
      "See this directory as it was, and restore files from there. This needs no snapshot.",
    ),
    h("div", "actions", ...shortcuts, input, h("button", {}, "Browse")),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    browse(new Date(input.value).getTime());
  };
  return form;
}

/** @param {string} directory */
function create(directory) {
  const name = textInput({ required: true });
  return formDialog({
    title: "Take a snapshot",
    content: [field("Name", name, "The snapshot stays until you delete it.")],
    submit: "Take snapshot",
    action: () => send("POST", `snapshots${directory}?name=${encode(name.value)}`),
  });
}

/** @param {Snapshot} snapshot */
function remove(snapshot) {
  const { url_path: path, name } = snapshot;
  const subject =
    `This deletes the snapshot of ${quoted(snapshot.path)} and everything below it that ` +
    `${creatorOf(snapshot)} took on ${time(snapshot.time)}.`;
  return formDialog({
    title: `Delete the snapshot ${quoted(name)}?`,
    content: [
      h("p", {}, subject),
      h("p", {}, "The current files do not change. This cannot be undone."),
    ],
    submit: "Delete",
    danger: true,
    action: () => send("DELETE", `snapshots${path}?name=${encode(name)}`),
  });
}
