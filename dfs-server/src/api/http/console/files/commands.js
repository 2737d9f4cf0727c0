// What the user can do with entries. Rows, the selection bar, previews and keys share this list.

import { send } from "../lib/api.js";
import { formDialog } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { count, messageOf, number, quoted } from "../lib/format.js";
import { notify } from "../lib/notices.js";
import {
  baseName,
  child,
  components,
  decode,
  join,
  parent,
  resolve,
  splitSnapshot,
} from "../lib/paths.js";
import { field, progressBar, textInput } from "../lib/widgets.js";
import { describeDeletion } from "./deletion.js";
import { restoreFromSnapshot } from "./restore.js";
import { showVersions } from "./versions.js";

/** @import { IconName } from "../lib/icons.js" */
/** @import { Context, Entry } from "../types.js" */

/**
 * @typedef {object} Command
 * @property {string} label
 * @property {IconName} icon
 * @property {"danger"} [kind]
 * @property {string} [key] The keyboard shortcut.
 * @property {(entries: Entry[]) => boolean} accepts
 * @property {(entries: Entry[]) => unknown} run
 */

/** @param {Entry[]} entries */
const isAny = (entries) => entries.length > 0;
/** @param {Entry[]} entries */
const isSingle = (entries) => entries.length === 1;
/** @param {Entry[]} entries */
const isFile = (entries) => isSingle(entries) && entries[0].node.kind === "file";
/** @param {Entry[]} entries */
const describe = (entries) =>
  isSingle(entries) ? quoted(entries[0].name) : count(entries.length, "item");

/**
 * Returns the commands that are available in a directory.
 * @param {Context} context
 * @param {object} browser
 * @param {() => void} browser.onChange
 * @param {() => number} browser.directorySize
 * @returns {Command[]}
 */
export function commandsFor({ directory, identity }, { onChange, directorySize }) {
  const isPast = splitSnapshot(directory) !== null;
  const mayChange = !isPast && !identity.read_only;
  /** @type {(Command | false)[]} */
  const commands = [
    {
      label: "Download",
      icon: "download",
      accepts: isAny,
      run: (entries) => download(directory, entries, entries.length === directorySize()),
    },
    !isPast &&
      identity.history && {
        label: "Versions",
        icon: "history",
        accepts: isFile,
        run: ([entry]) => showVersions(entry.node.url_path, mayChange, onChange),
      },
    isPast &&
      !identity.read_only && {
        label: "Restore",
        icon: "restore",
        accepts: isSingle,
        run: ([entry]) => restore(entry),
      },
    mayChange && {
      label: "Rename",
      icon: "rename",
      key: "F2",
      accepts: isSingle,
      run: ([entry]) => rename(entry).then(onChange),
    },
    mayChange && {
      label: "Move",
      icon: "move",
      accepts: isAny,
      run: (entries) => move(directory, entries).then(onChange),
    },
    mayChange && {
      label: "Delete",
      icon: "trash",
      kind: "danger",
      key: "Delete",
      accepts: isAny,
      run: (entries) => remove(entries, identity.history).then(onChange),
    },
  ];
  return commands.filter((command) => command !== false);
}

/** @param {string} directory */
export function createDirectory(directory) {
  const name = textInput({ required: true });
  return formDialog({
    title: "New directory",
    content: [field("Name", name)],
    submit: "Create",
    action: () => send("POST", `directories${child(directory, name.value)}`),
  });
}

/**
 * Downloads a file as it is, and anything else as a ZIP archive.
 * @param {string} directory
 * @param {Entry[]} entries
 * @param {boolean} isEverything Whether these are all entries of the directory.
 */
function download(directory, entries, isEverything) {
  const [{ node, isDirectory }] = entries;
  if (isFile(entries)) return save(`v1/files${node.url_path}`, decode(baseName(node.url_path)));
  if (isSingle(entries) && isDirectory) return save(`v1/archive${node.url_path}`);
  if (isEverything) return save(`v1/archive${directory}`);
  const depth = components(directory).length;
  const paths = withoutDescendants(entries).map((entry) =>
    components(entry.node.url_path).slice(depth).join("/"),
  );
  return send("POST", "selections", { paths }).then(
    ({ selection }) => save(`v1/archive${directory}?selection=${selection}`),
    (error) => notify("error", `Cannot download ${describe(entries)}`, [messageOf(error)]),
  );
}

/**
 * @param {string} href
 * @param {string} fileName By default, the server names the file.
 */
const save = (href, fileName = "") => h("a", { href, download: fileName }).click();

/** @param {Entry} entry */
function restore({ node, isDirectory }) {
  const past = splitSnapshot(node.url_path);
  return past && restoreFromSnapshot(past.livePath, past.snapshot, isDirectory);
}

/** @param {Entry} entry */
function rename({ node, isDirectory }) {
  const from = node.url_path;
  const name = textInput({ required: true, value: decode(baseName(from)) });
  // An input drops line breaks, so compare with what it holds, not with the real name.
  const initial = name.value;
  const extension = isDirectory ? -1 : initial.lastIndexOf(".");
  name.setSelectionRange(0, extension > 0 ? extension : initial.length);
  return formDialog({
    title: `Rename ${quoted(decode(baseName(from)))}`,
    content: [field("New name", name)],
    submit: "Rename",
    action: async () => {
      if (name.value === initial) return;
      await send("POST", "move", { from, to: child(parent(from), name.value), noreplace: true });
    },
  });
}

/**
 * @param {string} directory
 * @param {Entry[]} entries
 */
function move(directory, entries) {
  const destination = textInput({ required: true });
  return batchDialog(entries, {
    verb: "Move",
    content: [
      field(
        "Destination directory",
        destination,
        "A path such as /archive/2026, a subdirectory, or .. for the parent.",
      ),
    ],
    apply: (from) => {
      const to = join(resolve(directory, destination.value), baseName(from));
      return send("POST", "move", { from, to, noreplace: true });
    },
  });
}

/**
 * @param {Entry[]} entries
 * @param {boolean} hasHistory
 */
function remove(entries, hasHistory) {
  const directories = new Set(
    entries.filter((entry) => entry.isDirectory).map((entry) => entry.node.url_path),
  );
  return batchDialog(entries, {
    verb: "Delete",
    danger: true,
    content: describeDeletion(withoutDescendants(entries), hasHistory),
    apply: (path) => send("DELETE", `files${path}?recursive=${directories.has(path)}`),
  });
}

/**
 * Confirms and applies a change to each entry. It stops at the first failure, and submitting again
 * continues there. Closing the dialog cancels the rest.
 * @param {Entry[]} entries
 * @param {object} options
 * @param {string} options.verb
 * @param {HTMLElement[]} options.content
 * @param {boolean} [options.danger]
 * @param {(path: string) => Promise<unknown>} options.apply
 */
function batchDialog(entries, { verb, content, danger, apply }) {
  const targets = withoutDescendants(entries);
  const progress = Object.assign(progressBar("Progress", 0, targets.length), { hidden: true });
  let done = 0;
  return formDialog({
    title: `${verb} ${describe(entries)}`,
    content: [...content, progress],
    submit: verb,
    danger,
    action: async () => {
      progress.hidden = isSingle(targets);
      for (; done < targets.length && progress.isConnected; progress.value = ++done) {
        const { node, name } = targets[done];
        await apply(node.url_path).catch((cause) => {
          const state = done > 0 ? ` (${number(done)} of ${number(targets.length)} are done)` : "";
          throw new Error(
            `Cannot ${verb.toLowerCase()} ${quoted(name)}${state}: ${messageOf(cause)}`,
            { cause },
          );
        });
      }
    },
  });
}

/**
 * Drops entries that are inside another one, as the results of a recursive search can be.
 * @param {Entry[]} entries
 */
function withoutDescendants(entries) {
  const paths = new Set(entries.map((entry) => entry.node.url_path));
  /** @type {(path: string) => boolean} */
  const isCovered = (path) => path !== "/" && (paths.has(path) || isCovered(parent(path)));
  return entries.filter((entry) => !isCovered(parent(entry.node.url_path)));
}
