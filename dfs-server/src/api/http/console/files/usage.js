// The space that a directory uses, and the quotas.

import { get, pages, send } from "../lib/api.js";
import { formDialog } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import {
  accountName,
  bytes,
  capitalized,
  count,
  number,
  parseBytes,
  printable,
  quoted,
} from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { panel } from "../lib/panel.js";
import {
  button,
  card,
  dataTable,
  field,
  progressBar,
  textInput,
  usageBar,
} from "../lib/widgets.js";
import { directoryFrame, displayName } from "./frame.js";

/** @import { Context, FileNode, Quota, Usage } from "../types.js" */
/** @typedef {Usage & {isDirectory: boolean}} Row */

/** @param {Context} context */
export function usageView(context) {
  const { directory, identity, signal } = context;
  const usage = panel({
    signal,
    load: () => loadUsage(directory, signal),
    render: (entries) => [usageSummary(entries), usageTable(entries)],
  });
  const quotas = panel({
    signal,
    load: () => get("quotas", signal),
    render: (all) => [quotaTable(all)],
  });
  const edit = button("Set quota", () => editQuota(directory).then(quotas.reload), {
    icon: "rename",
  });
  return directoryFrame(
    context,
    "usage",
    card("Space", usage.element),
    card("Quotas", quotas.element, identity.admin && !identity.read_only && edit),
  );
}

/**
 * @param {string} directory
 * @param {AbortSignal} signal
 */
async function loadUsage(directory, signal) {
  /** @type {[Usage[], FileNode[]]} Only the listing has the file types. */
  const [usage, nodes] = await Promise.all([
    allEntries(`usage${directory}`, signal),
    allEntries(`list${directory}`, signal),
  ]);
  const directories = new Set(
    nodes.filter(({ kind }) => kind === "directory").map((node) => node.url_path),
  );
  return usage
    .map((entry) => ({ ...entry, isDirectory: directories.has(entry.url_path) }))
    .sort((a, b) => b.bytes - a.bytes);
}

/**
 * @param {string} route
 * @param {AbortSignal} [signal]
 */
export async function allEntries(route, signal) {
  const entries = [];
  for await (const page of pages(route, {}, signal)) entries.push(...page.entries);
  return entries;
}

/**
 * @param {Usage[]} entries
 * @param {"bytes" | "files"} key
 */
export const total = (entries, key) => entries.reduce((sum, entry) => sum + entry[key], 0);

/** @param {Usage[]} entries */
function usageSummary(entries) {
  const text = `${bytes(total(entries, "bytes"))} in ${count(total(entries, "files"), "file")}`;
  return entries.length > 0 && h("p", "card-body muted", `${text}, without history.`);
}

/** @param {Row[]} entries The largest first. */
function usageTable(entries) {
  const totalBytes = total(entries, "bytes");
  /** @param {Row} entry */
  const name = ({ url_path: path, isDirectory }) =>
    isDirectory
      ? h(
          "a",
          { className: "with-icon", href: `#usage${path}` },
          icon("directory"),
          displayName(path),
        )
      : h("span", "with-icon", icon("file"), displayName(path));
  return dataTable(
    entries,
    [
      { title: "Name", cell: name },
      {
        title: "Share",
        className: "bar optional",
        cell: (entry) => progressBar("Share", entry.bytes, totalBytes),
      },
      {
        title: "Size",
        className: "numeric",
        cell: (entry) => (entry.closed ? "no access" : bytes(entry.bytes)),
      },
      {
        title: "Files",
        className: "numeric",
        cell: (entry) => !entry.closed && number(entry.files),
      },
    ],
    { empty: "This directory is empty.", pageSize: 15 },
  );
}

/** @param {Quota[]} quotas */
function quotaTable(quotas) {
  /** @param {Quota} quota */
  const subject = ({ kind, path, url_path, id, name }) =>
    url_path
      ? h("a", { href: `#usage${url_path}` }, printable(path ?? ""))
      : `${capitalized(kind)} ${accountName(name, id ?? undefined)}`;
  return dataTable(
    quotas,
    [
      { title: "Applies to", cell: subject },
      {
        title: "Size",
        className: "bar",
        cell: (quota) => limitCell(quota.used_bytes, quota.bytes, bytes),
      },
      {
        title: "Files",
        className: "bar",
        cell: (quota) => limitCell(quota.used_inodes, quota.inodes, number),
      },
    ],
    { empty: "No quotas apply." },
  );
}

/**
 * @param {number} used
 * @param {number | null} limit
 * @param {(value: number) => string} format
 */
function limitCell(used, limit, format) {
  if (limit === null) return `${format(used)}, no limit`;
  return h("div", {}, `${format(used)} of ${format(limit)}`, usageBar("Used", used, limit));
}

/** @param {string} directory */
async function editQuota(directory) {
  /** @type {Quota[]} */
  const quotas = await get("quotas");
  const current = quotas.find((quota) => quota.url_path === directory);
  const byteLimit = current?.bytes ?? null;
  const initialSize = byteLimit === null ? "" : bytes(byteLimit);
  const size = textInput({ value: initialSize, placeholder: "No limit" });
  const files = h("input", {
    type: "number",
    min: "0",
    value: `${current?.inodes ?? ""}`,
    placeholder: "No limit",
  });
  return formDialog({
    title: `Quota of ${quoted(displayName(directory))}`,
    content: [
      field("Size", size, "For example 500M or 10G."),
      field("Files and directories", files),
    ],
    submit: "Save",
    action: () => {
      const entered = size.value ? parseBytes(size.value) : null;
      return send("PUT", `quotas${directory}`, {
        // The displayed size is rounded, so an untouched field keeps the exact limit.
        bytes: size.value === initialSize ? byteLimit : entered,
        inodes: files.value ? files.valueAsNumber : null,
      });
    },
  });
}
