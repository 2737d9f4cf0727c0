// The members view: machines and users that may authenticate.

import { get, send } from "./lib/api.js";
import { formDialog, openDialog } from "./lib/dialogs.js";
import { h } from "./lib/dom.js";
import { printable, quoted, time } from "./lib/format.js";
import { panel } from "./lib/panel.js";
import { encode } from "./lib/paths.js";
import {
  badge,
  banner,
  button,
  card,
  checkbox,
  dataTable,
  field,
  textInput,
  withCode,
} from "./lib/widgets.js";

/** @import { Context, Member } from "./types.js" */

const AUTHENTICATION_OFF =
  "This server has no members, and every visitor acts as the user of `--http-user`. To invite " +
  "machines and users, run `dfs-server secure` on the server and restart it.";

/** @param {Context} context */
export function membersView({ identity, signal }) {
  document.title = "Members · dfs";
  const heading = h("h1", {}, "Members");
  if (!identity.secured) {
    const explanation = [
      h("strong", {}, "Authentication is disabled"),
      h("p", {}, withCode(AUTHENTICATION_OFF)),
    ];
    return h("div", "stack", heading, banner("info", ...explanation));
  }

  /** @param {() => Promise<unknown>} change */
  const thenReload = (change) => () => change().then(list.reload);
  /** @param {Member} member */
  const revokeButton = (member) =>
    !identity.read_only &&
    button(
      "Revoke",
      thenReload(() => revoke(member)),
      { kind: "danger" },
    );

  const list = panel({
    signal,
    load: () => get("auth/members", signal),
    render: (/** @type {Member[]} */ members) => [
      dataTable(
        members,
        [
          { title: "Name", cell: (member) => h("strong", {}, printable(member.name)) },
          { title: "Type", cell: typeBadge },
          { title: "Access", cell: describeAccess },
          {
            title: "Valid until",
            className: "optional muted",
            cell: ({ until }) => (until ? time(until * 1000) : ""),
          },
          { title: "", className: "row-buttons", cell: revokeButton },
        ],
        { empty: "There are no members yet." },
      ),
    ],
  });
  const actions = identity.read_only
    ? []
    : [
        button("Create console link", thenReload(createLink), { icon: "link" }),
        button("Invite a machine", thenReload(inviteMachine), { icon: "add", kind: "primary" }),
      ];
  return h("div", "stack", heading, card("Machines and users", list.element, ...actions));
}

/** @param {Member} member */
function typeBadge(member) {
  if (member.token) return badge("info", "token");
  if (member.invited) return badge("warning", "invited");
  return badge("ok", member.store ? "file store" : "machine");
}

/** @param {Member} member */
function describeAccess({ user, root, path, read_only, admin, store }) {
  if (store) return "stores file data";
  const parts = [
    user ? `as ${user}` : "as any user",
    root && "including root",
    path && path !== "/" && `only ${path}`,
    read_only && "read-only",
    admin && "administrator",
  ];
  return printable(parts.filter(Boolean).join(", "));
}

/**
 * The inputs that invitations and tokens have in common.
 * @param {{days: number, needsUser: boolean}} options
 */
function memberForm({ days, needsUser }) {
  const name = textInput({ required: true });
  const user = textInput({ required: needsUser });
  const path = textInput({ placeholder: "/" });
  const validity = h("input", { type: "number", min: "1", value: String(days), required: true });
  const readOnly = checkbox();
  return {
    fields: [
      field("Name", name, "Identifies the member in this list and in the audit log."),
      field(
        "User",
        user,
        needsUser ? "A user of the server." : "If empty, the machine acts for all its users.",
      ),
      field("Directory", path, "The member sees only this directory."),
      field("Days until it expires", validity),
      field("Read-only", readOnly),
    ],
    // The server refuses an empty restriction, so an unused one is omitted.
    read: () => ({
      name: name.value,
      user: user.value || undefined,
      path: path.value || undefined,
      days: validity.valueAsNumber,
      read_only: readOnly.checked,
    }),
  };
}

function inviteMachine() {
  const form = memberForm({ days: 7, needsUser: false });
  const [root, admin] = [checkbox(), checkbox()];
  return formDialog({
    title: "Invite a machine",
    content: [
      ...form.fields,
      field("Its root is root on the server", root),
      field("Administrator", admin),
    ],
    submit: "Invite",
    action: async () => {
      const body = { ...form.read(), root: root.checked, admin: admin.checked };
      const { invitation, warning } = await send("POST", "auth/members", body);
      const instruction = "Run this command on the machine. It works once.";
      showSecret("Invitation", instruction, `dfs login '${invitation}'`, warning);
    },
  });
}

function createLink() {
  const form = memberForm({ days: 90, needsUser: true });
  return formDialog({
    title: "Create a console link",
    content: form.fields,
    submit: "Create",
    action: async () => {
      const { token, warning } = await send("POST", "auth/members", {
        ...form.read(),
        token: true,
      });
      const instruction = "Anyone who has this link acts as the user. Send it privately.";
      showSecret(
        "Console link",
        instruction,
        new URL(`./?token=${token}`, location.href).href,
        warning,
      );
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

/** @param {Member} member */
function revoke({ name }) {
  return formDialog({
    title: `Revoke ${quoted(name)}?`,
    content: [h("p", {}, "The member loses access immediately, and its connections are closed.")],
    submit: "Revoke",
    danger: true,
    action: () => send("DELETE", `auth/members/${encode(name)}`),
  });
}
