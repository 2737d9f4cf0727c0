// The bar at the top: the sections, and the user as which the console acts.

import { send } from "./lib/api.js";
import { h } from "./lib/dom.js";
import { printable } from "./lib/format.js";
import { badge, iconButton, navigationLink } from "./lib/widgets.js";

/** @import { Identity } from "./types.js" */

const SECTIONS = /** @type {const} */ ([
  { href: "#/", label: "Files", icon: "directory" },
  { href: "#server", label: "Overview", icon: "pulse" },
  { href: "#members", label: "Members", icon: "members" },
]);

export const logo = () => h("img", { src: "console/logo.svg", alt: "", width: 28, height: 28 });

/**
 * @param {Identity} identity
 * @param {string} current The fragment of the current section.
 */
export function headerContent(identity, current) {
  const links = SECTIONS.map((section) => navigationLink(section, section.href === `#${current}`));
  const user = printable(identity.user);
  const title = identity.name
    ? `Signed in as ${printable(identity.name)}`
    : "Authentication is disabled";
  return [
    h("a", { className: "brand", href: "#/" }, logo(), "dfs"),
    identity.admin && h("nav", { ariaLabel: "Sections" }, ...links),
    h(
      "div",
      "account",
      h("span", { title }, "Acting as ", h("strong", {}, user)),
      identity.read_only && badge("warning", "read-only"),
      identity.secured && iconButton("signOut", "Sign out", signOut),
    ),
  ];
}

async function signOut() {
  await send("DELETE", "auth/session");
  // Reloading also discards notifications and uploads of this user.
  location.reload();
}
