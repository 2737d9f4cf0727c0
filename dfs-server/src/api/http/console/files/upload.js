// Uploads a batch of files, with progress, cancellation and a question before each replacement.

import { get, hasStatus, putFile, send } from "../lib/api.js";
import { formDialog } from "../lib/dialogs.js";
import { h, landmark } from "../lib/dom.js";
import {
  accountName,
  bytes,
  count,
  messageOf,
  number,
  printable,
  quoted,
  time,
} from "../lib/format.js";
import { notify } from "../lib/notices.js";
import { decode, parent, resolve } from "../lib/paths.js";
import { banner, button, checkbox, field, progressBar } from "../lib/widgets.js";

/** @import { FileNode } from "../types.js" */
/** @import { LocalItem } from "./local-files.js" */

/** A browser opens six connections to a server. The others stay free for browsing. */
const CONCURRENCY = 3;

/**
 * @param {string} directory
 * @param {LocalItem[]} items
 */
export const upload = (directory, items) => new Upload(directory, items).run();

class Upload {
  #directory;
  #items;
  #totalFiles;
  #totalBytes;
  #sentBytes = 0;
  #stored = 0;
  #skipped = 0;
  /** @type {string[]} */
  #failures = [];
  /** @type {Map<string, Promise<unknown>>} The request that creates each directory. */
  #directories = new Map();
  /** The latest question. Questions wait for each other. */
  #question = Promise.resolve(false);
  /** @type {boolean | null} The answer for all further files. */
  #replaceAll = null;
  #cancellation = new AbortController();
  #progressText = h("p");
  #progressBar;

  /**
   * @param {string} directory
   * @param {LocalItem[]} items
   */
  constructor(directory, items) {
    this.#directory = directory;
    this.#items = items;
    this.#totalFiles = items.filter(({ file }) => file).length;
    this.#totalBytes = items.reduce((sum, { file }) => sum + (file?.size ?? 0), 0);
    this.#progressBar = progressBar("Upload progress", 0, this.#totalBytes);
    this.#directories.set(directory, Promise.resolve());
  }

  async run() {
    const title = h("strong", {}, `Uploading ${count(this.#totalFiles, "file")}`);
    const notice = banner("info", title, this.#progressBar, this.#progressText);
    notice.append(button("Cancel", () => this.#cancellation.abort()));
    landmark("notices").append(notice);
    const warnBeforeLeaving = (/** @type {Event} */ event) => event.preventDefault();
    addEventListener("beforeunload", warnBeforeLeaving);
    this.#advance(0);

    const queue = this.#items.values();
    await Promise.all(Array.from({ length: CONCURRENCY }, () => this.#work(queue)));

    removeEventListener("beforeunload", warnBeforeLeaving);
    notice.remove();
    this.#report();
  }

  /** @param {Iterable<LocalItem>} queue An iterator that all workers share. */
  async #work(queue) {
    const { signal } = this.#cancellation;
    for (const { path, file } of queue) {
      if (signal.aborted) return;
      const destination = resolve(this.#directory, path);
      try {
        await this.#ensureDirectory(file ? parent(destination) : destination);
        if (file) await this.#store(destination, file);
      } catch (error) {
        if (signal.aborted) return;
        const changed = hasStatus(error, 412) && "another client changed it during the upload";
        // The server's message can begin with the path, which the line already has.
        const cause = messageOf(error).replace(`'${printable(decode(destination))}': `, "");
        this.#failures.push(`${printable(path)}: ${changed || cause}`);
      }
    }
  }

  /** @param {string} path */
  #ensureDirectory(path) {
    const request = this.#directories.get(path) ?? send("POST", `directories${path}?parents=true`);
    this.#directories.set(path, request);
    return request;
  }

  /**
   * @param {string} path
   * @param {File} file
   */
  async #store(path, file) {
    const { signal } = this.#cancellation;
    let counted = 0;
    const onProgress = (/** @type {number} */ sent) => {
      this.#advance(sent - counted);
      counted = sent;
    };
    try {
      /** @type {FileNode | null} */
      const existing = await get(`stat${path}`, signal).catch((error) => {
        if (hasStatus(error, 404)) return null;
        throw error;
      });
      if (existing && !existing.etag) throw new Error(`a ${existing.kind} has this name`);
      if (existing && !(await this.#mayReplace(existing, file))) {
        this.#skipped++;
        return;
      }
      /** @type {[string, string]} Replaces only the version about which the user was asked. */
      const precondition = existing?.etag ? ["If-Match", existing.etag] : ["If-None-Match", "*"];
      await putFile(path, file, { precondition, onProgress, signal });
      this.#stored++;
    } finally {
      onProgress(file.size);
    }
  }

  /**
   * @param {FileNode} existing
   * @param {File} file
   */
  #mayReplace(existing, file) {
    this.#question = this.#question.then(() => this.#replaceAll ?? this.#ask(existing, file));
    return this.#question;
  }

  /**
   * @param {FileNode} existing
   * @param {File} file
   */
  async #ask(existing, file) {
    const forAll = checkbox();
    const owner = accountName(existing.user, existing.uid);
    const replace = await formDialog({
      title: `Replace ${quoted(existing.path)}?`,
      content: [
        h(
          "p",
          {},
          `Existing file of ${owner}: ${bytes(existing.size ?? 0)}, ${time(existing.mtime)}`,
        ),
        h("p", {}, `New file: ${bytes(file.size)}, ${time(file.lastModified)}`),
        this.#totalFiles > 1 &&
          field(
            "Do the same for all other files",
            forAll,
            "Among those of this upload, whoever owns the existing file.",
          ),
      ],
      submit: "Replace",
      cancel: "Skip",
    });
    if (forAll.checked) this.#replaceAll = replace;
    return replace;
  }

  /** @param {number} byteCount */
  #advance(byteCount) {
    this.#sentBytes += byteCount;
    this.#progressBar.value = this.#sentBytes;
    this.#progressText.textContent = `${bytes(this.#sentBytes)} of ${bytes(this.#totalBytes)}`;
  }

  #report() {
    const part = `${number(this.#stored)} of ${count(this.#totalFiles, "file")}`;
    const details = this.#skipped > 0 ? [`Skipped ${count(this.#skipped, "existing file")}.`] : [];
    if (this.#failures.length > 0) {
      notify("error", `Upload failed: stored ${part}`, [...details, ...this.#failures]);
    } else if (this.#cancellation.signal.aborted) {
      notify("warning", `Upload cancelled: stored ${part}`, details);
    } else {
      notify("ok", `Uploaded ${count(this.#stored, "file")}`, details);
    }
  }
}
