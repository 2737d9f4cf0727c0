// The breadcrumbs and tabs around every view of a directory.

import { h } from "../lib/dom.js";
import { printable, time } from "../lib/format.js";
import { baseName, components, decode, join, splitSnapshot } from "../lib/paths.js";
import { navigationLink } from "../lib/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Context } from "../types.js" */

const TABS = /** @type {const} */ ([
  { route: "", label: "Browse", icon: "directory" },
  { route: "trash", label: "Trash", icon: "trash" },
  { route: "snapshots", label: "Snapshots", icon: "camera" },
  { route: "usage", label: "Usage", icon: "chart" },
]);

/**
 * The name of a file or directory, for display.
 * @param {string} path
 */
export const displayName = (path) => printable(decode(baseName(path))) || "All files";

/**
 * @param {Context} context
 * @param {(typeof TABS)[number]["route"]} current
 * @param {Child[]} content
 */
export function directoryFrame({ directory, identity }, current, ...content) {
  const livePath = splitSnapshot(directory)?.livePath ?? directory;
  document.title = `${displayName(livePath)} · dfs`;
  const tabs = TABS.map(({ route, ...tab }) =>
    navigationLink({ ...tab, href: `#${route}${livePath}` }, route === current),
  );
  return h(
    "div",
    "stack",
    h(
      "div",
      "directory-heading",
      breadcrumbs(directory, current),
      identity.history && h("nav", { className: "tabs", ariaLabel: "Directory views" }, ...tabs),
    ),
    ...content,
  );
}

/**
 * @param {string} directory
 * @param {string} route
 */
function breadcrumbs(directory, route) {
  const names = components(directory);
  const paths = ["/", ...names.map((_, index) => join(...names.slice(0, index + 1)))];
  const links = paths.flatMap((path, index) => {
    // `.snapshots/NAME` appears as one step, because `.snapshots` itself has the tab.
    if (names[index - 1] === ".snapshots" && index < names.length) return [];
    const label =
      names[index - 2] === ".snapshots" ? snapshotLabel(decode(baseName(path))) : displayName(path);
    const ariaCurrent = path === directory ? "location" : null;
    return h("a", { href: `#${route}${path}`, ariaCurrent }, h("bdi", {}, label));
  });
  return h("nav", { className: "breadcrumbs", ariaLabel: "Path" }, ...links);
}

/**
 * The name of a snapshot, or the local form of `@TIME` in UTC.
 * @param {string} snapshot
 */
export function snapshotLabel(snapshot) {
  return (/^@.*Z$/.test(snapshot) && time(snapshot.slice(1))) || printable(snapshot);
}
