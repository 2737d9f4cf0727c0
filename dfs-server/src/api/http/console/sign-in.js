// The form that exchanges a token for a session cookie.

import { logo } from "./header.js";
import { request } from "./lib/api.js";
import { fill, h } from "./lib/dom.js";
import { messageOf } from "./lib/format.js";
import { banner, field, withCode } from "./lib/widgets.js";

const HELP =
  "Ask your administrator for a console link. On the server, `dfs-server token` prints the " +
  "administrator's link.";

/** @param {() => void} onSignedIn */
export function signInView(onSignedIn) {
  document.title = "Sign in · dfs";
  const input = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const failure = h("div");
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
    const token = input.value.trim().replace(/^.*[?]token=/, "");
    try {
      if (!/^[!-~]+$/.test(token)) throw new Error("This is not a token or a console link.");
      const headers = { Authorization: `Bearer ${token}` };
      await request("v1/auth/session", { method: "POST", headers });
      onSignedIn();
    } catch (error) {
      fill(failure, banner("error", withCode(messageOf(error))));
    }
  };
  return form;
}
