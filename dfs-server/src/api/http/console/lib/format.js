// Conversions between values and the text that the user reads or types.

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const NUMBER = new Intl.NumberFormat("en");
const ROUNDED = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const LIST = new Intl.ListFormat("en-GB");
const TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** @type {[string, number][]} */
const DURATION_UNITS = [
  ["d", 86400],
  ["h", 3600],
  ["min", 60],
  ["s", 1],
  ["ms", 1e-3],
  ["µs", 1e-6],
];

/**
 * Escapes control and bidirectional characters, with which a name could pose as another.
 * @param {string} text
 */
export function printable(text) {
  return text.replace(
    /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\u200b\ufeff]/gu,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/** @param {string} name */
export const quoted = (name) => `“${printable(name)}”`;

/**
 * The name that the server has for a user or a group, or else its number.
 * @param {string | null | undefined} name
 * @param {number | undefined} id
 */
export const accountName = (name, id) => printable(name ?? `${id ?? ""}`);

/** @param {{user?: string | null, uid?: number, group?: string | null, gid?: number}} node */
export const ownership = ({ user, uid, group, gid }) =>
  uid === undefined ? "" : `${accountName(user, uid)}:${accountName(group, gid)}`;

/** @param {string[]} items */
export const enumeration = (items) => LIST.format(items);

/** @param {number} value */
export const number = (value) => NUMBER.format(value);

/** @param {number} value */
export const rounded = (value) => ROUNDED.format(value);

/**
 * @param {number} value
 * @param {string} noun A noun whose plural ends in "s".
 */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export function bytes(value) {
  const unit = Math.floor(Math.log2(Math.max(value, 1)) / 10);
  return `${(value / 1024 ** unit).toFixed(unit ? 1 : 0)} ${BYTE_UNITS[unit]}`;
}

/**
 * Parses a size such as `10G` or `1.5 GiB`. Units are powers of 1,024.
 * @param {string} text
 */
export function parseBytes(text) {
  const match = /^(\d+(?:\.\d+)?)\s*(?:([KMGTP])i?)?B?$/i.exec(text.trim());
  if (!match) throw new Error(`${quoted(text)} is not a size. Write it like 500M or 10G.`);
  const unit = "BKMGTP".indexOf((match[2] ?? "B").toUpperCase());
  return Math.round(Number(match[1]) * 1024 ** unit);
}

/** @param {number} seconds */
export function duration(seconds) {
  const [unit, length] = DURATION_UNITS.find(([, length]) => seconds >= length) ?? ["s", 1];
  return `${length > 1 ? Math.floor(seconds / length) : rounded(seconds / length)} ${unit}`;
}

/**
 * Formats a time in the user's time zone. A file can have a time that `Date` cannot represent.
 * @param {string | number | undefined} value RFC 3339, or milliseconds since 1970.
 */
export function time(value) {
  const date = new Date(value ?? NaN);
  return Number.isNaN(date.getTime()) ? "" : TIME.format(date);
}

/** @param {string} text */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {unknown} error */
export const messageOf = (error) =>
  printable(error instanceof Error ? error.message : String(error));
