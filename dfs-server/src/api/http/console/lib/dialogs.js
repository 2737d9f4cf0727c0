// Modal dialogs. The browser traps the focus, closes on Escape and restores the focus afterwards.

import { fill, h } from "./dom.js";
import { messageOf } from "./format.js";
import { banner, button, iconButton, withCode } from "./widgets.js";

/** @import { Child } from "./dom.js" */

/**
 * Opens a dialog. It leaves the document when it is closed, which also aborts `signal`.
 * @param {string} title
 * @param {"narrow" | "wide"} width
 */
export function openDialog(title, width = "narrow") {
  const lifetime = new AbortController();
  const dialog = h("dialog", { className: width, ariaLabel: title });
  const close = () => dialog.close();
  const header = h("header", {}, h("h2", {}, title), iconButton("close", "Close", close));
  dialog.append(header);
  dialog.onclose = () => {
    dialog.remove();
    lifetime.abort();
  };
  document.body.append(dialog);
  dialog.showModal();
  return { element: dialog, close, signal: lifetime.signal };
}

/** Closes all dialogs. */
export function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
}

/**
 * Shows a form until its action succeeds or the user cancels. An error appears in the form, so that
 * the user can correct the input.
 * @param {object} options
 * @param {string} options.title
 * @param {Child[]} options.content
 * @param {string} options.submit The label of the submit button.
 * @param {string} [options.cancel] The label of the other button.
 * @param {boolean} [options.danger]
 * @param {() => unknown} [options.action]
 * @returns {Promise<boolean>} Whether the action has succeeded.
 */
export function formDialog({ title, content, submit, cancel = "Cancel", danger, action }) {
  const { element, close, signal } = openDialog(title);
  const failure = h("div");
  const submitButton = h("button", danger ? "danger filled" : "primary", submit);
  const footer = h("footer", {}, button(cancel, close), submitButton);
  const form = h("form", {}, h("div", "dialog-body", ...content, failure), footer);
  element.append(form);
  const firstInput = form.querySelector("input[type=text]:enabled");
  (firstInput instanceof HTMLElement ? firstInput : submitButton).focus();

  /** The latest attempt. It continues if the user closes the dialog. */
  let attempt = Promise.resolve(false);

  async function run() {
    submitButton.disabled = true;
    try {
      await action?.();
      close();
      return true;
    } catch (error) {
      if (signal.aborted) reportError(error);
      fill(failure, banner("error", withCode(messageOf(error))));
      submitButton.disabled = false;
      return false;
    }
  }

  form.onsubmit = (event) => {
    event.preventDefault();
    attempt = run();
  };
  return new Promise((resolve) => signal.addEventListener("abort", () => resolve(attempt)));
}
