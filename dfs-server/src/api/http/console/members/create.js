// The forms that create invitations and console links.

import { send } from "../lib/api.js";
import { formDialog, openDialog } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { printable } from "../lib/format.js";
import { components } from "../lib/paths.js";
import { banner, button, checkbox, field, showField, textInput } from "../lib/widgets.js";
import { root } from "../lib/window.js";

const PERSON = "It acts as one user of the server, whoever uses it. Choose this for a laptop.";
const TRUSTED =
  "It may act as any user, so whoever controls it reaches the files of all users. Choose this " +
  "only for a machine that you administer.";
const HISTORY = "Also shows deleted files, earlier versions and snapshots.";

/**
 * The inputs that invitations and links have in common.
 * @param {number} days
 */
function memberForm(days) {
  const name = textInput({ required: true });
  const user = textInput({ required: true });
  const path = textInput({ placeholder: "/" });
  const validity = h("input", { type: "number", min: "1", value: String(days), required: true });
  const readOnly = checkbox();
  return {
    nameField: field("Name", name, "Identifies the member in this list and in the audit log."),
    userField: field("User", user, "A user of the server."),
    limitFields: [
      field("Directory", path, "The member sees only this directory."),
      field("Days until it expires", validity),
      field("Read-only", readOnly),
    ],
    // The server refuses an empty restriction, so an unused one is omitted.
    read: () => ({
      name: name.value,
      user: user.disabled ? undefined : user.value,
      path: path.value || undefined,
      days: validity.valueAsNumber,
      read_only: readOnly.checked,
    }),
  };
}

export function inviteMachine() {
  const form = memberForm(7);
  const [withRoot, admin] = [checkbox(), checkbox()];
  const rootField = field("Its root is root on the server", withRoot);
  // Neither is selected at first: the difference is too large for a default.
  const radio = () =>
    h("input", { type: "radio", name: "trust", required: true, onchange: update });
  const [person, trusted] = [radio(), radio()];
  function update() {
    showField(form.userField, !trusted.checked);
    showField(rootField, trusted.checked);
  }
  update();
  const choice = h(
    "fieldset",
    {},
    h("legend", {}, "Kind of machine"),
    field("One person's machine", person, PERSON),
    field("Trusted machine", trusted, TRUSTED),
  );
  return formDialog({
    title: "Invite a machine",
    content: [
      form.nameField,
      choice,
      form.userField,
      rootField,
      ...form.limitFields,
      field("Administrator", admin),
    ],
    submit: "Invite",
    action: async () => {
      const rights = { root: trusted.checked && withRoot.checked, admin: admin.checked };
      const body = { ...form.read(), ...rights, host: trusted.checked };
      const { invitation, warning } = await send("POST", "auth/members", body);
      const actsAs = body.user ? `the user ${printable(body.user)}` : "any user";
      const instruction = `Run this command on the machine, which then acts as ${actsAs}. It works once.`;
      const argument = `'${invitation.replaceAll("'", "'\\''")}'`;
      showSecret("Invitation", instruction, `dfs login ${argument}`, warning);
    },
  });
}

export function createLink() {
  const form = memberForm(90);
  const history = checkbox();
  const historyField = field("Allow history", history, HISTORY);
  // Every other link has history.
  function update() {
    const { path, read_only } = form.read();
    showField(historyField, read_only && components(path ?? "").length > 0);
  }
  update();
  for (const element of form.limitFields) element.oninput = update;
  return formDialog({
    title: "Create a console link",
    content: [form.nameField, form.userField, ...form.limitFields, historyField],
    submit: "Create",
    action: async () => {
      const { token, warning } = await send("POST", "auth/members", {
        ...form.read(),
        token: true,
        history: (!history.disabled && history.checked) || undefined,
      });
      const instruction = "Anyone who has this link acts as the user. Send it privately.";
      showSecret("Console link", instruction, `${root}?token=${token}`, warning);
    },
  });
}

/**
 * @param {string} title
 * @param {string} instruction
 * @param {string} secret
 * @param {string} [warning]
 */
function showSecret(title, instruction, secret, warning) {
  const { element, close } = openDialog(title);
  const copy = button(
    "Copy",
    async () => {
      await navigator.clipboard.writeText(secret);
      copy.textContent = "Copied";
    },
    { icon: "copy", kind: "primary" },
  );
  element.append(
    h(
      "div",
      "dialog-body",
      h("p", {}, `${instruction} It is not shown again.`),
      h("pre", "secret", secret),
      warning && banner("warning", printable(warning)),
    ),
    h("footer", {}, button("Done", close), copy),
  );
  copy.focus();
}
