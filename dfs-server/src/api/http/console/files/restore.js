// The dialog that restores from a version, a snapshot or the trash, in place or as a copy.

import { send } from "../lib/api.js";
import { formDialog } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { count, printable, quoted } from "../lib/format.js";
import { notify } from "../lib/notices.js";
import { baseName, decode, parent, resolve } from "../lib/paths.js";
import { checkbox, field, textInput } from "../lib/widgets.js";
import { displayName, snapshotLabel } from "./frame.js";

/** @import { RestoreResult, RestoreSource } from "../types.js" */

/**
 * @param {string} path
 * @param {RestoreSource} source
 * @param {string} effect What a restore in place does.
 * @returns {Promise<boolean>} Whether anything was restored.
 */
export function restoreDialog(path, source, effect) {
  const explanation = h("p", {}, effect);
  const name = textInput({ required: true, value: copyName(decode(baseName(path))) });
  const nameField = Object.assign(field("Name of the copy", name), { hidden: true });
  const asCopy = checkbox();
  asCopy.onchange = () => {
    nameField.hidden = !asCopy.checked;
    name.disabled = !asCopy.checked;
    explanation.textContent = asCopy.checked ? "A copy is created. Nothing else changes." : effect;
  };
  name.disabled = true;
  return formDialog({
    title: `Restore ${quoted(displayName(path))}`,
    content: [explanation, field("Restore as a copy", asCopy), nameField],
    submit: "Restore",
    action: async () => {
      const to = asCopy.checked ? resolve(parent(path), name.value) : undefined;
      report(to ?? path, await send("POST", "restore", { path, to, ...source }));
    },
  });
}

/**
 * @param {string} path The live path.
 * @param {string} snapshot A name or `@TIME`.
 * @param {boolean} isDirectory
 */
export function restoreFromSnapshot(path, snapshot, isDirectory) {
  const state = `returns to its state of ${quoted(snapshotLabel(snapshot))}`;
  const name = quoted(decode(path));
  const effect = isDirectory
    ? `The directory ${name} ${state}, with everything below it. What any user has changed since ` +
      "is reverted, and what was added is removed. A snapshot of the current state is taken first."
    : `The file ${name} ${state}. That replaces its current contents.`;
  return restoreDialog(path, { snapshot }, effect);
}

/**
 * Suggests a name that keeps the extension.
 * @param {string} name
 */
const copyName = (name) => (name ? name.replace(/(?<=.)(\.[^.]+)?$/, " (restored)$1") : "restored");

/**
 * @param {string} path
 * @param {RestoreResult} result
 */
function report(path, result) {
  const { removed, skipped, skipped_paths, undo_snapshot, left_in_trash } = result;
  const { left_of_others, purged, without_owner, without_permissions } = result;
  const name = quoted(decode(path));
  const details = [];
  if (removed > 0) details.push(`Removed: ${count(removed, "item")}.`);
  if (left_of_others > 0) {
    details.push(
      `Still in the trash: ${count(left_of_others, "item")} of other users. Their owners, the ` +
        "user who deleted them or an administrator can restore them.",
    );
  }
  if (left_in_trash > 0) {
    details.push(`Still in the trash: ${count(left_in_trash, "item")} from an earlier deletion.`);
  }
  if (purged > 0) details.push(`Deleted permanently, not restored: ${count(purged, "item")}.`);
  if (without_owner > 0) details.push(`Now owned by you: ${count(without_owner, "item")}.`);
  if (without_permissions > 0) {
    details.push(
      `Without their former group or permissions: ${count(without_permissions, "item")}.`,
    );
  }
  if (undo_snapshot) details.push(`The snapshot ${quoted(undo_snapshot)} has the previous state.`);
  const unnamed = skipped - left_of_others - skipped_paths.length;
  if (unnamed > 0) details.push(`Skipped, and not listed here: ${count(unnamed, "item")}.`);
  details.push(...skipped_paths.map((skippedPath) => `Skipped: ${printable(skippedPath)}`));
  const missing = skipped + purged;
  const differing = left_in_trash + without_owner + without_permissions;
  if (missing > 0) notify("warning", `Restored ${name} without ${count(missing, "item")}`, details);
  // A success disappears by itself, so it must not be the only report of what differs.
  else notify(differing > 0 ? "info" : "ok", `Restored ${name}`, details);
}
