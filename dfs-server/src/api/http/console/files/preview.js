// Previews. Raster images appear in an <img>; everything else, also HTML and SVG, only as text.

import { request } from "../lib/api.js";
import { openDialog } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { bytes, ownership, printable, quoted, time } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { banner, button } from "../lib/widgets.js";

/** @import { Entry, FileNode } from "../types.js" */
/** @import { Command } from "./commands.js" */

const TEXT_BYTES_MAX = 256 * 1024;

/** @param {FileNode} node */
export const isImage = (node) => /\.(gif|jpe?g|png|webp)$/i.test(node.path);

/** @param {string} text */
const placeholder = (text) => h("p", "placeholder", text);

/**
 * @param {Entry} entry
 * @param {Command[]} commands
 */
export function showPreview(entry, commands) {
  const { element, close, signal } = openDialog(printable(entry.name), "wide");
  const buttons = commands
    .filter((command) => command.accepts([entry]))
    .map(({ label, icon, kind, run }) =>
      button(
        label,
        () => {
          close();
          run([entry]);
        },
        { icon, kind },
      ),
    );
  const details = [bytes(entry.size), time(entry.node.mtime), ownership(entry.node)];
  const facts = h("span", "muted facts", details.filter(Boolean).join(" · "));
  element.append(
    h("div", "preview", previewOf(entry.node, signal)),
    h("footer", {}, facts, ...buttons),
  );
}

/**
 * @param {FileNode} node
 * @param {AbortSignal} signal
 */
function previewOf(node, signal) {
  const url = `v1/files${node.url_path}`;
  if (node.kind === "symbolic link")
    return placeholder(`A symbolic link to ${quoted(node.target ?? "")}.`);
  if (node.kind && node.kind !== "file") return placeholder(`A ${node.kind} has no preview.`);
  if (node.size === 0) return placeholder("This file is empty.");
  if (isImage(node)) {
    // The fragment keeps the browser from reusing its image of an earlier version.
    const image = h("img", { src: `${url}#${node.etag}`, alt: printable(node.path) });
    image.onerror = () => image.replaceWith(placeholder("This image cannot be displayed."));
    return image;
  }
  const isPartial = (node.size ?? 0) > TEXT_BYTES_MAX;
  return panel({
    signal,
    load: () => readText(url, signal),
    render: (text) =>
      text === null
        ? [placeholder("This file is not text. Download it to open it.")]
        : [
            isPartial && banner("info", `These are the first ${bytes(TEXT_BYTES_MAX)}.`),
            h("pre", { tabIndex: 0 }, text),
          ],
  }).element;
}

/**
 * Returns the start of a file, or null if it is binary.
 * @param {string} url
 * @param {AbortSignal} signal
 */
async function readText(url, signal) {
  const headers = { Range: `bytes=0-${TEXT_BYTES_MAX - 1}` };
  const response = await request(url, { headers, signal, cache: "no-store" });
  const data = new Uint8Array(await response.arrayBuffer());
  // In streaming mode, the decoder holds back a character that the range has cut.
  return data.includes(0) ? null : new TextDecoder().decode(data, { stream: true });
}
