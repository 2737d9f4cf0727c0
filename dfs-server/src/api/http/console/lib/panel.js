// A region of the page that shows the result of a request, or its error.

import { fill, h } from "./dom.js";
import { messageOf } from "./format.js";
import { banner } from "./widgets.js";

/** @import { Child } from "./dom.js" */

/**
 * Runs a task now, and again after each pause while the tab is visible. Runs never overlap.
 * @param {() => Promise<void>} task
 * @param {number} pauseMs
 * @param {AbortSignal} signal
 */
export async function poll(task, pauseMs, signal) {
  while (!signal.aborted) {
    if (!document.hidden) await task();
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

/**
 * Creates a panel and starts to load it. An error replaces the content, so that stale data never
 * looks current.
 * @template T
 * @param {object} options
 * @param {() => Promise<T>} options.load
 * @param {(data: T) => Child[]} options.render
 * @param {AbortSignal} options.signal
 * @param {number} [options.refreshMs] Reload periodically.
 */
export function panel({ load, render, signal, refreshMs }) {
  const element = h("div", "panel", h("p", "placeholder", "Loading…"));
  let shown = "";
  let latestRequest = 0;

  async function reload() {
    const request = ++latestRequest;
    try {
      const data = await load();
      // Redrawing unchanged data would clear the user's text selection.
      const fingerprint = JSON.stringify(data);
      if (request !== latestRequest || fingerprint === shown) return;
      fill(element, ...render(data));
      shown = fingerprint;
    } catch (error) {
      if (request !== latestRequest || signal.aborted) return;
      fill(element, banner("error", messageOf(error)));
      shown = "";
    }
  }

  if (refreshMs) poll(reload, refreshMs, signal);
  else reload();
  return { element, reload };
}
