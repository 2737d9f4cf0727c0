// Binds this window to one link.
//
// Below `window/ID/`, the server accepts only the cookie of one token. All URLs of the console are
// relative, so the address of the page decides as whom every request acts.

import { request } from "./api.js";

const WINDOW = /window\/(?:[0-9a-f]{16}|none)\/$/;
/** The window that no cookie authenticates. */
const WITHOUT_LINK = "window/none/";
const STORAGE_KEY = "dfs-window";

/** The console's URL without a window. The latest link of the browser counts there. */
export const root = location.origin + location.pathname.replace(WINDOW, "");

let boundPath = location.pathname;

export const isBound = () => WINDOW.test(boundPath);

/** @param {string} path */
function bind(path) {
  history.replaceState(null, "", root + path + location.hash);
  boundPath = location.pathname;
  withStorage((storage) => storage.setItem(STORAGE_KEY, path));
}

/**
 * A browser can forbid storage. Only the return from the root URL depends on it.
 * @template T
 * @param {(storage: Storage) => T} access
 */
function withStorage(access) {
  try {
    return access(sessionStorage);
  } catch {
    return null;
  }
}

/**
 * Binds the window to its address, or else to the link that it had before.
 * @param {boolean} hasRefusedLink Such a window must not fall back to the link of another one.
 */
export function resume(hasRefusedLink) {
  const path =
    WINDOW.exec(boundPath)?.[0] ?? withStorage((storage) => storage.getItem(STORAGE_KEY));
  if (path || hasRefusedLink) bind(path ?? WITHOUT_LINK);
}

/**
 * Has the server store a token in a cookie, and binds the window to it.
 * @param {string} [token] By default, the latest one of the browser.
 */
export async function bindToToken(token) {
  const headers = token ? { Authorization: `Bearer ${token}` } : undefined;
  const reply = await request(`${root}v1/auth/session?window=true`, { method: "POST", headers });
  bind((await reply.json()).window);
}

// An earlier entry of the history can belong to another link.
addEventListener("popstate", () => {
  if (location.pathname !== boundPath) location.reload();
});
