// Paths in the percent-encoded form of the API's `url_path`, which can hold any byte.

import { quoted } from "./format.js";

/** The directory that shows the earlier states of its parent. */
const SNAPSHOTS = ".snapshots";

/** @param {string} path */
export const components = (path) => path.split("/").filter(Boolean);

/** @param {string[]} parts Encoded paths or names. */
export const join = (...parts) => `/${parts.flatMap(components).join("/")}`;

/** @param {string} path */
export const parent = (path) => join(...components(path).slice(0, -1));

/** @param {string} path */
export const baseName = (path) => components(path).at(-1) ?? "";

/**
 * Encodes a name exactly as the server does, so that equal paths are equal strings.
 * @param {string} name
 */
export function encode(name) {
  const escape = (/** @type {string} */ mark) =>
    `%${mark.charCodeAt(0).toString(16).toUpperCase()}`;
  return encodeURIComponent(name).replace(/[!'()*]/g, escape);
}

/**
 * Decodes a path for display. Bytes that are not UTF-8 become U+FFFD.
 * @param {string} path
 */
export function decode(path) {
  return path.replace(/(?:%[0-9a-f]{2})+/gi, (run) => {
    const values = Uint8Array.from(run.split("%").slice(1), (hex) => parseInt(hex, 16));
    return new TextDecoder("utf-8", { ignoreBOM: true }).decode(values);
  });
}

/**
 * Normalizes a path from the address bar. Dot segments are dropped, because the browser would
 * resolve them and send the request to another route.
 * @param {string} path
 */
export function normalize(path) {
  const names = components(path).map((name) =>
    name.replace(/%([0-9a-f]{2})|[^]/giu, (match, /** @type {string | undefined} */ hex) => {
      if (!hex) return encode(match);
      const byte = parseInt(hex, 16);
      return byte < 0x80 ? encode(String.fromCharCode(byte)) : match.toUpperCase();
    }),
  );
  return join(...names.filter((name) => name !== "." && name !== ".."));
}

/**
 * Resolves a path that the user has typed.
 * @param {string} directory The base of a relative path.
 * @param {string} text
 */
export function resolve(directory, text) {
  let path = text.startsWith("/") ? "/" : directory;
  for (const name of components(text)) {
    if (name === "..") path = parent(path);
    else if (name !== ".") path = join(path, encode(name));
  }
  return path;
}

/**
 * The path of a directory entry whose name the user has typed.
 * @param {string} directory
 * @param {string} name
 */
export function child(directory, name) {
  if (name.includes("/")) throw new Error("A name cannot contain a slash.");
  if (name === "." || name === "..") throw new Error(`${quoted(name)} is not a valid name.`);
  return join(directory, encode(name));
}

/**
 * The path at which a snapshot shows a directory.
 * @param {string} directory
 * @param {string} snapshot A name or `@TIME`, not encoded.
 */
export const inSnapshot = (directory, snapshot) => join(directory, SNAPSHOTS, encode(snapshot));

/**
 * Splits a path below `.snapshots/NAME` into the snapshot and the corresponding live path.
 * @param {string} path
 * @returns {{snapshot: string, livePath: string} | null}
 */
export function splitSnapshot(path) {
  const names = components(path);
  const index = names.indexOf(SNAPSHOTS);
  if (index < 0 || index === names.length - 1) return null;
  const [, snapshot] = names.splice(index, 2);
  return { snapshot: decode(snapshot), livePath: join(...names) };
}
