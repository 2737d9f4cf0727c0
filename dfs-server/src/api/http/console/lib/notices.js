// Notifications in a corner of the window. They outlive the view that caused them.

import { h, landmark } from "./dom.js";
import { banner, iconButton, withCode } from "./widgets.js";

/** @import { Tone } from "./widgets.js" */

const SUCCESS_MS = 6000;
const DETAILS_MAX = 10;

/**
 * Shows a notification. Only a success disappears by itself.
 * @param {Tone} tone
 * @param {string} summary
 * @param {string[]} details
 */
export function notify(tone, summary, details = []) {
  const lines = details.slice(0, DETAILS_MAX);
  if (details.length > DETAILS_MAX) lines.push(`… and ${details.length - DETAILS_MAX} more`);
  const notice = banner(
    tone,
    h("strong", {}, summary),
    ...lines.map((line) => h("p", {}, withCode(line))),
  );
  notice.append(iconButton("close", "Dismiss", () => notice.remove()));
  landmark("notices").append(notice);
  if (tone === "ok") setTimeout(() => notice.remove(), SUCCESS_MS);
}
