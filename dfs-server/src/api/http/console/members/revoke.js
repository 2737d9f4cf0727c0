// The dialogs that revoke one member, or all members of a user.

import { get, send } from "../lib/api.js";
import { formDialog } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { enumeration, printable, quoted } from "../lib/format.js";
import { notify } from "../lib/notices.js";
import { encode } from "../lib/paths.js";
import { banner, bulletList } from "../lib/widgets.js";

/** @import { Identity, Member } from "../types.js" */

const EFFECT = "Access ends immediately, and connections are closed. No file is deleted.";

/** @param {Member} member */
export function kindOf({ token, invited, store }) {
  if (token) return "link";
  if (invited) return "invitation";
  return store ? "file store" : "machine";
}

/** @param {Member} member */
export function describeAccess({ account, user, root, path, read_only, history, admin, store }) {
  if (store) return "stores file data";
  const parts = [
    user ? `as ${account ?? user}` : "as any user",
    root && "including root",
    path && path !== "/" && `only ${path}`,
    read_only && "read-only",
    !history && "no history",
    admin && "administrator",
  ];
  return printable(parts.filter(Boolean).join(", "));
}

/** @param {Member} member */
const describe = (member) =>
  `The ${kindOf(member)} ${quoted(member.name)}: ${describeAccess(member)}`;

/** @param {string[]} names */
const quotedNames = (names) => enumeration(names.map(quoted));

/**
 * The list on the page can be old, so each dialog reads its own.
 * @returns {Promise<Member[]>}
 */
const currentMembers = () => get("auth/members");

/**
 * @param {Member[]} revoked
 * @param {Identity} identity
 */
const describeRevocation = (revoked, identity) => [
  bulletList(revoked, describe),
  h("p", {}, EFFECT),
  revoked.some(({ name }) => name === identity.name) &&
    banner("warning", `This window acts as ${quoted(identity.name ?? "")}, so it loses access.`),
];

/**
 * @param {string} user
 * @param {string[]} names
 */
const remainingAccess = (user, names) =>
  `${printable(user)} still has access through ${quotedNames(names)}.`;

/**
 * @param {string} name
 * @param {Identity} identity
 */
export async function revokeMember(name, identity) {
  const members = await currentMembers();
  const member = members.find((other) => other.name === name);
  if (!member) return notify("info", `${quoted(name)} is no longer a member`);
  const { account } = member;
  const others = members.filter((other) => other !== member && other.account === account);
  const names = others.map((other) => other.name);
  await formDialog({
    title: `Revoke ${quoted(name)}?`,
    content: [
      ...describeRevocation([member], identity),
      account && names.length > 0 && banner("info", remainingAccess(account, names)),
    ],
    submit: "Revoke",
    danger: true,
    action: async () => {
      const reply = await send("DELETE", `auth/members/${encode(name)}`);
      const details = reply ? [remainingAccess(reply.user, reply.remaining)] : [];
      notify(reply ? "warning" : "ok", `Revoked ${quoted(name)}`, details);
    },
  });
}

/**
 * @param {string} user
 * @param {Identity} identity
 */
export async function revokeUser(user, identity) {
  const members = (await currentMembers()).filter(({ account }) => account === user);
  if (members.length === 0) return notify("info", `${printable(user)} has no machine or link`);
  await formDialog({
    title: `Revoke all machines and links of ${printable(user)}?`,
    content: describeRevocation(members, identity),
    submit: "Revoke all",
    danger: true,
    action: async () => {
      const { revoked, hosts } = await send("DELETE", `auth/users/${encode(user)}`);
      const details = revoked.length > 0 ? [`Revoked: ${quotedNames(revoked)}.`] : [];
      if (hosts.length > 0) {
        details.push(
          `Trusted machines can still act as this user: ${quotedNames(hosts)}. ` +
            "Disable the account there.",
        );
      }
      const tone = hosts.length > 0 ? "warning" : "ok";
      notify(tone, `Revoked all machines and links of ${printable(user)}`, details);
    },
  });
}
