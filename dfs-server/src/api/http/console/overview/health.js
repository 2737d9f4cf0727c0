// The health checks: problems with their remedies first, then the checks that pass.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalized, count, printable } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { panel } from "../lib/panel.js";
import { banner, card, withCode } from "../lib/widgets.js";

/** @import { Check } from "../types.js" */

const REFRESH_MS = 10_000;
const REPLY_TIMEOUT_MS = 10_000;
const PATHS_MAX = 10;

/**
 * @param {AbortSignal} signal
 * @param {(checks: Check[]) => void} onChecks Receives each result.
 */
export function healthCard(signal, onChecks) {
  async function load() {
    // A frozen server accepts the connection and never replies.
    const deadline = AbortSignal.timeout(REPLY_TIMEOUT_MS);
    const checks = await get("health", AbortSignal.any([signal, deadline])).catch((error) => {
      throw deadline.aborted ? new Error("The server does not respond.") : error;
    });
    onChecks(checks);
    return checks;
  }

  return card("Health", panel({ signal, load, render, refreshMs: REFRESH_MS }).element);
}

/** @param {Check} check */
const toneOf = ({ ok, warning }) => (warning ? "warning" : ok ? "ok" : "error");

/** @param {string} name */
const titleOf = (name) => (name === "gc" ? "Garbage collection" : capitalized(name));

/** @param {Check[]} checks */
function render(checks) {
  const [failures, warnings, passed] = ["error", "warning", "ok"].map((tone) =>
    checks.filter((check) => toneOf(check) === tone),
  );
  return [
    passed.length === checks.length && banner("ok", h("strong", {}, "All checks pass")),
    ...[...failures, ...warnings].map(problem),
    h(
      "ul",
      "checks",
      ...passed.map(({ check, found }) =>
        h(
          "li",
          {},
          icon("ok"),
          h(
            "div",
            {},
            h("strong", {}, titleOf(check)),
            h("p", "muted", withCode(printable(found))),
          ),
        ),
      ),
    ),
  ];
}

/** @param {Check} check */
function problem(check) {
  const { found, hint, paths } = check;
  return banner(
    toneOf(check),
    h("strong", {}, `${titleOf(check.check)}: `, withCode(printable(found))),
    hint && h("p", {}, "Remedy: ", withCode(printable(hint))),
    ...paths.slice(0, PATHS_MAX).map((path) => h("p", {}, h("code", {}, printable(path)))),
    paths.length > PATHS_MAX &&
      h("p", {}, `… and ${count(paths.length - PATHS_MAX, "other path")}`),
  );
}
