// Requests to the server. URLs are relative, so that the console works below a path prefix.

/** Dispatches `unauthenticated` when the server no longer accepts the browser's token. */
export const session = new EventTarget();

/** Explanations of the failures that do not come from the server, by HTTP status. */
const FAILURES = new Map([
  [0, "The server is unreachable, or the connection was interrupted."],
  [413, "The reverse proxy refuses a request of this size (HTTP status 413)."],
  [502, "The server is unreachable from the reverse proxy (HTTP status 502)."],
  [504, "The server did not reply to the reverse proxy in time (HTTP status 504)."],
]);

/** A failed request. The status is 0 if no response arrived. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} body
   */
  constructor(status, body = "") {
    const detail = errorDetail(body);
    super(
      detail?.message ?? FAILURES.get(status) ?? `The request failed with HTTP status ${status}.`,
    );
    this.status = status;
    this.code = detail?.code;
  }
}

/**
 * @param {string} body
 * @returns {{code: string, message: string} | undefined}
 */
function errorDetail(body) {
  try {
    return JSON.parse(body).error;
  } catch {
    // The error pages of a proxy are not JSON.
    return undefined;
  }
}

/**
 * @param {unknown} error
 * @param {number} status
 */
export const hasStatus = (error, status) => error instanceof ApiError && error.status === status;

/**
 * Sends a request, and throws an `ApiError` unless it succeeds.
 * @param {string} url
 * @param {RequestInit} [options]
 */
export async function request(url, options = {}) {
  const response = await fetch(url, options).catch((error) => {
    throw options.signal?.aborted ? error : new ApiError(0);
  });
  if (response.ok) return response;
  if (response.status === 401) session.dispatchEvent(new Event("unauthenticated"));
  throw new ApiError(response.status, await response.text());
}

/**
 * Reads a JSON document.
 * @param {string} route The part of the URL after `v1/`.
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function get(route, signal) {
  return (await request(`v1/${route}`, { signal })).json();
}

/**
 * Sends a change, and returns the JSON reply if there is one.
 * @param {"POST" | "PUT" | "DELETE"} method
 * @param {string} route
 * @param {object} [body]
 * @returns {Promise<any>}
 */
export async function send(method, route, body) {
  const response = await request(`v1/${route}`, { method, body: body && JSON.stringify(body) });
  const text = await response.text();
  return text ? JSON.parse(text) : null;
}

/**
 * Reads all pages of a paginated route.
 * @param {string} route
 * @param {Record<string, string>} query
 * @param {AbortSignal} [signal]
 */
export async function* pages(route, query, signal) {
  const parameters = new URLSearchParams(query);
  for (;;) {
    const page = await get(`${route}?${parameters}`, signal);
    yield page;
    if (!page.after) return;
    parameters.set("after", page.after);
  }
}

/**
 * Stores a file. This uses `XMLHttpRequest`, because `fetch` does not report upload progress.
 * @param {string} path
 * @param {Blob} data
 * @param {object} options
 * @param {[string, string]} options.precondition A header and its value.
 * @param {(sentBytes: number) => void} options.onProgress
 * @param {AbortSignal} options.signal
 * @returns {Promise<void>}
 */
export function putFile(path, data, { precondition, onProgress, signal }) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const xhr = new XMLHttpRequest();
    const abort = () => xhr.abort();
    signal.addEventListener("abort", abort);
    xhr.upload.onprogress = (event) => onProgress(event.loaded);
    xhr.onloadend = () => {
      signal.removeEventListener("abort", abort);
      if (xhr.status >= 200 && xhr.status < 300) resolve();
      else reject(new ApiError(xhr.status, xhr.responseText));
    };
    xhr.open("PUT", `v1/files${path}`);
    xhr.setRequestHeader(...precondition);
    xhr.send(data);
  });
}
