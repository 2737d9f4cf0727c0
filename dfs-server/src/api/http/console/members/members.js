// The members view: machines and links that may authenticate, and the users as which they act.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, printable, time } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { badge, banner, button, card, dataTable, withCode } from "../lib/widgets.js";
import { createLink, inviteMachine } from "./create.js";
import { describeAccess, kindOf, revokeMember, revokeUser } from "./revoke.js";

/** @import { Context, Member } from "../types.js" */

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
  /** @type {(label: string, revoke: () => Promise<unknown>) => HTMLElement | false} */
  const revokeButton = (label, revoke) =>
    !identity.read_only && button(label, thenReload(revoke), { kind: "danger" });

  const actions = identity.read_only
    ? []
    : [
        button("Create console link", thenReload(createLink), { icon: "link" }),
        button("Invite a machine", thenReload(inviteMachine), { icon: "add", kind: "primary" }),
      ];
  /** @type {{element: HTMLElement, reload: () => Promise<void>}} */
  const list = panel({
    signal,
    load: () => get("auth/members", signal),
    render: (/** @type {Member[]} */ members) => [
      memberTable(members, ({ name }) =>
        revokeButton("Revoke", () => revokeMember(name, identity)),
      ),
      userTable(members, (user) =>
        revokeButton("Revoke all access", () => revokeUser(user, identity)),
      ),
    ],
  });
  return h("div", "stack", heading, card("Machines and users", list.element, ...actions));
}

/**
 * @param {Member[]} members
 * @param {(member: Member) => HTMLElement | false} action
 */
function memberTable(members, action) {
  /** @type {(member: Member) => HTMLElement} */
  const typeBadge = (member) =>
    badge(member.token ? "info" : member.invited ? "warning" : "ok", kindOf(member));
  return dataTable(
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
      { title: "", className: "row-buttons", cell: action },
    ],
    { empty: "There are no members yet." },
  );
}

/**
 * @param {Member[]} members
 * @param {(user: string) => HTMLElement | false} action
 */
function userTable(members, action) {
  const users = [...new Set(members.flatMap(({ account }) => account ?? []))].sort();
  /** @param {string} user */
  function summary(user) {
    const kinds = members.filter(({ account }) => account === user).map(kindOf);
    const amount = (/** @type {string} */ kind) =>
      count(kinds.filter((other) => other === kind).length, kind);
    return [...new Set(kinds)].sort().map(amount).join(", ");
  }
  return (
    users.length > 0 &&
    dataTable(
      users,
      [
        { title: "User", cell: (user) => h("strong", {}, printable(user)) },
        { title: "Machines and links", cell: summary },
        { title: "", className: "row-buttons", cell: action },
      ],
      { empty: "" },
    )
  );
}
