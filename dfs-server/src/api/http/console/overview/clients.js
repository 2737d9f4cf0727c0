// The connected clients, and the leases and locks that they hold.

import { get } from "../lib/api.js";
import { duration, number, printable } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { badge, card, dataTable } from "../lib/widgets.js";

/** @import { Column } from "../lib/widgets.js" */
/** @import { Lease, Lock, Session } from "../types.js" */

const REFRESH_MS = 10_000;
const PAGE_SIZE = 10;

/** @type {Column<Session>[]} */
const SESSION_COLUMNS = [
  { title: "Client", cell: ({ client }) => printable(client) },
  { title: "State", cell: ({ state }) => state },
  {
    title: "Callback promises",
    className: "numeric optional",
    cell: ({ promises }) => number(promises),
  },
];

/** @type {Column<Lease>[]} */
const LEASE_COLUMNS = [
  { title: "Inode", cell: ({ inode }) => `${inode}` },
  { title: "Client", cell: ({ client, session }) => printable(client || `session ${session}`) },
  { title: "Access", className: "optional", cell: ({ access }) => access },
  {
    title: "State",
    cell: ({ state, waiters }) =>
      waiters > 0 ? badge("warning", `${number(waiters)} waiting`) : state,
  },
];

/** @type {Column<Lock>[]} */
const LOCK_COLUMNS = [
  { title: "File", cell: ({ path, inode }) => printable(path ?? `inode ${inode}`) },
  { title: "Client", cell: ({ client }) => printable(client) },
  { title: "PID", className: "numeric", cell: ({ pid }) => (pid ? `${pid}` : "") },
  {
    title: "Kind",
    className: "optional",
    cell: (lock) => `${lock.kind}, ${lock.access}${byteRange(lock)}`,
  },
  {
    title: "State",
    cell: ({ waiting_ms: ms }) =>
      ms === null ? "held" : badge("warning", `waiting ${duration(ms / 1000)}`),
  },
];

/**
 * Empty for a lock on the whole file.
 * @param {Lock} lock
 */
function byteRange({ first_byte: first, last_byte: last }) {
  const hasEnd = last < 2 ** 63;
  return first > 0 || hasEnd ? `, bytes ${first}–${hasEnd ? last : "end"}` : "";
}

/** @param {AbortSignal} signal */
export function clientCards(signal) {
  /**
   * @template Row
   * @param {string} title
   * @param {string} route
   * @param {Column<Row>[]} columns
   * @param {string} empty
   */
  function listCard(title, route, columns, empty) {
    const render = (/** @type {Row[]} */ rows) => [
      dataTable(rows, columns, { empty, pageSize: PAGE_SIZE }),
    ];
    const load = () => get(route, signal);
    return card(title, panel({ signal, load, render, refreshMs: REFRESH_MS }).element);
  }

  return {
    sessions: listCard("Clients", "sessions", SESSION_COLUMNS, "No client is connected."),
    leases: listCard("Leases", "leases", LEASE_COLUMNS, "No client holds a lease."),
    locks: listCard("Locks", "locks", LOCK_COLUMNS, "No file is locked."),
  };
}
