// The entry point: identifies the user, and shows the view that the URL fragment names.
//
// Fragments are `#/DIR`, `#trash/DIR`, `#snapshots/DIR`, `#usage/DIR`, `#server` and `#members`.

import { browserView } from "./files/browser.js";
import { snapshotsView } from "./files/snapshots.js";
import { trashView } from "./files/trash.js";
import { usageView } from "./files/usage.js";
import { headerContent } from "./header.js";
import { get, hasStatus, session } from "./lib/api.js";
import { closeDialogs } from "./lib/dialogs.js";
import { fill, landmark } from "./lib/dom.js";
import { messageOf } from "./lib/format.js";
import { notify } from "./lib/notices.js";
import { normalize } from "./lib/paths.js";
import { banner, button } from "./lib/widgets.js";
import { bindToToken, isBound, resume } from "./lib/window.js";
import { membersView } from "./members/members.js";
import { overviewView } from "./overview/overview.js";
import { checkLink, signInView } from "./sign-in.js";

/** @import { Context, Identity } from "./types.js" */

/** @type {Map<string, {view: (context: Context) => HTMLElement, needs?: "admin" | "history"}>} */
const ROUTES = new Map([
  ["trash", { view: trashView, needs: "history" }],
  ["snapshots", { view: snapshotsView, needs: "history" }],
  ["usage", { view: usageView }],
  ["server", { view: overviewView, needs: "admin" }],
  ["members", { view: membersView, needs: "admin" }],
]);

/** @type {Identity | null} */
let identity = null;
/** @type {string | null} The explanation on the sign-in form. */
let signInReason = null;
let viewLifetime = new AbortController();

function render() {
  viewLifetime.abort();
  viewLifetime = new AbortController();
  closeDialogs();
  if (!identity) {
    fill(landmark("header"));
    fill(landmark("view"), signInView(identify, signInReason));
    landmark("view").querySelector("input")?.focus();
    return;
  }
  const [name, ...path] = location.hash.slice(1).split("/");
  const route = ROUTES.get(name);
  const isAllowed = route && (!route.needs || identity[route.needs]);
  const view = isAllowed ? route.view : browserView;
  const directory = normalize(path.join("/"));
  const section = isAllowed && route.needs === "admin" ? name : "/";
  fill(landmark("header"), ...headerContent(identity, section));
  fill(landmark("view"), view({ identity, directory, signal: viewLifetime.signal }));
  landmark("view").focus({ preventScroll: true });
  scrollTo(0, 0);
}

/** @returns {Promise<void>} */
async function identify() {
  try {
    /** @type {Identity} */
    const found = await get("auth");
    if (found.secured && !isBound()) {
      await bindToToken();
      return identify();
    }
    identity = found;
  } catch (error) {
    if (!hasStatus(error, 401)) {
      fill(landmark("view"), banner("error", messageOf(error), button("Try again", identify)));
      return;
    }
  }
  render();
}

async function start() {
  signInReason = await checkLink();
  resume(signInReason !== null);
  await identify();
  // The window may still be signed in with its previous link.
  if (identity && signInReason) notify("error", signInReason);
}

session.addEventListener("unauthenticated", () => {
  if (!identity) return;
  identity = null;
  signInReason = "Your session has ended. Its link may have expired or been revoked.";
  render();
});
addEventListener("hashchange", render);
// No failure stays silent, also if it happens after its dialog was closed.
addEventListener("error", (event) => notify("error", messageOf(event.error ?? event.message)));
addEventListener("unhandledrejection", (event) => notify("error", messageOf(event.reason)));
start();
