// Outline icons on a grid of 24 by 24.

import { svg } from "./dom.js";

const CIRCLE = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18z";

const PATHS = {
  add: "M12 5v14M5 12h14",
  camera: "M3 8h4l2-3h6l2 3h4v11H3zM12 10a3 3 0 1 0 0 6 3 3 0 0 0 0-6z",
  chart: "M5 20v-8M12 20V4M19 20V9",
  close: "M6 6l12 12M18 6L6 18",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  directory: "M3 7a2 2 0 0 1 2-2h4l2 3h8a2 2 0 0 1 2 2v7a2 2 0 0 1-2 2H5a2 2 0 0 1-2-2z",
  download: "M12 4v11M7 11l5 5 5-5M5 20h14",
  error: `${CIRCLE}M9 9l6 6M15 9l-6 6`,
  file: "M6 3h8l5 5v13H6zM14 3v5h5",
  history: `${CIRCLE}M12 7v5l3 2`,
  image: "M4 5h16v14H4zM4 16l5-5 5 5 2-2 4 4M15 9h.01",
  info: `${CIRCLE}M12 11v5M12 8h.01`,
  link: "M6 20v-6a5 5 0 0 1 5-5h8M15 5l4 4-4 4",
  members:
    "M9 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM2 21a7 6 0 0 1 14 0M17 5a4 4 0 0 1 0 6M22 21a6 6 0 0 0-3-5",
  move: "M4 12h15M13 6l6 6-6 6",
  next: "M9 6l6 6-6 6",
  ok: `${CIRCLE}M8 12l3 3 5-6`,
  previous: "M15 6l-6 6 6 6",
  pulse: "M3 12h4l3-7 4 14 3-7h4",
  rename: "M4 20l1-4L16 5l3 3L8 19zM14 7l3 3",
  restore: "M4 5v5h5M4 10a8 8 0 1 1 1 6",
  signOut: "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
  upload: "M12 16V5M7 9l5-5 5 5M5 20h14",
  warning: "M12 4l10 16H2zM12 10v4M12 17h.01",
};

/** @typedef {keyof typeof PATHS} IconName */

/**
 * A decorative icon in the current text colour.
 * @param {IconName} name
 */
export function icon(name) {
  const attributes = { class: `icon icon-${name}`, viewBox: "0 0 24 24", "aria-hidden": "true" };
  return svg("svg", attributes, svg("path", { d: PATHS[name] }));
}
