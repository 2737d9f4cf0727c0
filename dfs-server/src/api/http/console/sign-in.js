// The form that exchanges a token for a session cookie.

import { logo } from "./header.js";
import { hasStatus } from "./lib/api.js";
import { fill, h } from "./lib/dom.js";
import { messageOf, printable } from "./lib/format.js";
import { banner, button, field, withCode } from "./lib/widgets.js";
import { bindToToken, isBound, root } from "./lib/window.js";

/** @import { Identity } from "./types.js" */

const HELP =
  "Ask your administrator for a console link. On the server, `dfs-server token --admin` prints " +
  "an administrator's link.";

/** @param {string} token */
async function signIn(token) {
  if (!/^[!-~]+$/.test(token)) throw new Error("This is not a token or a console link.");
  await bindToToken(token);
}

/**
 * Removes the token from the page's URL, and returns the reason for its refusal, if any.
 * The server redirects a valid link, so a token that is still in the URL was not accepted.
 */
export async function checkLink() {
  const token = new URLSearchParams(location.search).get("token");
  if (token === null) return null;
  history.replaceState(null, "", location.pathname + location.hash);
  try {
    await signIn(token);
    return null;
  } catch (error) {
    // A server without authentication needs no token.
    return hasStatus(error, 501) ? null : `Cannot sign in with this link: ${messageOf(error)}`;
  }
}

/**
 * @param {() => void} onSignedIn
 * @param {string | null} reason Why a link or the previous session is not valid.
 */
export function signInView(onSignedIn, reason) {
  document.title = "Sign in · dfs";
  const input = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const failure = h("div", {}, reason && banner("error", withCode(reason)));
  const form = h(
    "form",
    "card sign-in",
    h("h1", "brand", logo(), "Sign in to dfs"),
    field("Token or console link", input),
    failure,
    h("button", "primary", "Sign in"),
    h("small", {}, withCode(HELP)),
  );
  form.onsubmit = async (event) => {
    event.preventDefault();
    try {
      await signIn(input.value.trim().replace(/^.*[?]token=/, ""));
      onSignedIn();
    } catch (error) {
      fill(failure, banner("error", withCode(messageOf(error))));
    }
  };
  if (isBound()) offerLatestLink(form, onSignedIn);
  return form;
}

/**
 * Offers the browser's latest link, for example at an address that a colleague has sent.
 * @param {HTMLElement} form
 * @param {() => void} onSignedIn
 */
async function offerLatestLink(form, onSignedIn) {
  /** @type {Identity | null} */
  const latest = await fetch(`${root}v1/auth`)
    .then((reply) => (reply.ok ? reply.json() : null))
    .catch(() => null);
  if (!latest?.name) return;
  const label = `Continue as ${printable(latest.user)}`;
  form.lastElementChild?.before(button(label, () => bindToToken().then(onSignedIn)));
}
