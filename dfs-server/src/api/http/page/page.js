// The page of a dfs server. What comes after the # is a directory as the server writes it in
// addresses (url_path), or "server". Names are shown as text and never read as HTML.
"use strict";

const REFRESH_MS = 5000;
const $ = (id) => document.getElementById(id);
const place = () => location.hash.slice(1) || "/";
const inside = (directory, name) => directory.replace(/\/$/, "") + "/" + encodeURIComponent(name);

// An element with properties and children; texts among them stay texts.
function make(tag, properties, ...children) {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children);
  return element;
}

// Asks the server; a refusal becomes an error with its text.
async function ask(method, path, body) {
  const answer = await fetch("/v1/" + path, { method, body: body && JSON.stringify(body) });
  const text = await answer.text();
  const document = text ? JSON.parse(text) : null;
  if (answer.ok) return document;
  throw Object.assign(new Error(document.error.message), { status: answer.status });
}

// Says something until it is closed.
function say(text, ...more) {
  const close = make("button", { type: "button", onclick: () => line.remove() }, "Close");
  const line = make("li", {}, make("span", {}, text), ...more, close);
  $("messages").append(line);
  return line;
}

// Runs what a button does: says what went wrong, then shows the directory as it is.
const act = (action) => async () => {
  try {
    await action();
  } catch (error) {
    say(error.message);
  }
  await show();
};

function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  for (; bytes >= 1024 && unit < units.length - 1; unit++) bytes /= 1024;
  return (unit ? bytes.toFixed(1) : bytes) + " " + units[unit];
}

// ---- Files

function row(entry) {
  const name = entry.path.split("/").pop();
  const isDirectory = entry.kind === "directory";
  const href = (isDirectory ? "#" : "/v1/files") + entry.url_path;
  const rename = act(async () => {
    const wanted = prompt("New name for " + name, name);
    if (!wanted || wanted === name) return;
    const to = inside(place(), wanted);
    await ask("POST", "move", { from: entry.url_path, to, noreplace: true });
  });
  const remove = act(async () => {
    const all = isDirectory ? " and all its contents" : "";
    if (!confirm("Delete " + name + all + "? This cannot be undone.")) return;
    await ask("DELETE", "files" + entry.url_path + "?recursive=" + isDirectory);
  });
  const button = (text, onclick) =>
    make("button", { type: "button", ariaLabel: text + " " + name, onclick }, text);
  return make("tr", {},
    make("td", {}, make("a", { href }, name + (isDirectory ? "/" : ""))),
    make("td", { className: "number" }, entry.kind === "file" ? size(entry.size) : ""),
    make("td", { className: "time" }, entry.mtime ? new Date(entry.mtime).toLocaleString() : ""),
    make("td", { className: "actions" }, button("Rename", rename), button("Delete", remove)));
}

// Links to the directory and those above it.
function way(directory) {
  const links = [make("a", { href: "#/" }, "All files")];
  let path = "";
  for (const name of directory.split("/").filter(Boolean)) {
    path += "/" + name;
    let text = name;
    try { text = decodeURIComponent(name); } catch { /* bytes that are no text stay as they are */ }
    links.push(make("a", { href: "#" + path }, text));
  }
  return links;
}

let entries = []; // Those of the directory that are shown.

// Takes in entries that are there now; what had their names goes.
function learn(found, gone = found) {
  const names = new Set(gone.map((entry) => entry.url_path));
  entries = [...entries.filter((entry) => !names.has(entry.url_path)), ...found];
}

function draw() {
  entries.sort((a, b) => a.path.localeCompare(b.path, undefined, { numeric: true }));
  const rows = entries.map(row);
  // Who uses the keyboard goes on where he was.
  const at = [...$("entries").rows].findIndex((row) => row.contains(document.activeElement));
  $("entries").replaceChildren(...rows);
  if (at >= 0) (rows[at] ?? rows.at(-1))?.querySelector("a").focus();
  $("empty").hidden = rows.length > 0 || !$("more").hidden;
}

// For each listing in flight, the changes since its request, which it may not contain.
const listings = new Set();

async function showFiles(directory, after = "") {
  const since = [];
  listings.add(since);
  const page = await ask("GET", "list" + directory + "?limit=500&after=" + after)
    .finally(() => listings.delete(since));
  if (place() !== directory) return;
  if (!after) entries = [];
  learn(page.entries);
  since.forEach((apply) => apply());
  $("way").replaceChildren(...way(directory));
  $("more").hidden = !page.after;
  $("more").onclick = () => showFiles(directory, page.after).catch((error) => say(error.message));
  draw();
}

let changes; // Tells what others do in the directory that is shown.
let drawing;

// Nobody looks at a hidden page, and the server has room for some streams only.
function listen() {
  const directory = place();
  const wanted = directory !== "server" && !document.hidden;
  const listens = changes && changes.readyState !== EventSource.CLOSED;
  if (wanted && listens && changes.directory === directory) return;
  changes?.close();
  changes = wanted ? new EventSource("/v1/changes" + directory + "?recursive=false") : undefined;
  if (!wanted) return;
  changes.directory = directory;
  const hear = (name, take) => changes.addEventListener(name, (event) => {
    if (place() !== directory) return;
    const apply = () => { if (place() === directory) take(JSON.parse(event.data)); };
    apply();
    listings.forEach((since) => since.push(apply));
    drawing ??= requestAnimationFrame(() => { drawing = undefined; draw(); });
  });
  // Once more: something may have changed since it was listed.
  changes.addEventListener("ready", () => showFiles(directory).catch((error) => say(error.message)));
  hear("changed", (entry) => learn([entry]));
  hear("removed", (entry) => learn([], [entry]));
}

// Sends one file and shows how far it is. XMLHttpRequest, because fetch does not tell.
function send(file, path, condition) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    const progress = make("progress", { max: 1, value: 0, ariaLabel: "Uploading " + file.name });
    const stop = make("button", { type: "button", onclick: () => request.abort() }, "Stop");
    const line = make("li", {}, make("span", {}, file.name), progress, stop);
    $("messages").append(line);
    request.upload.onprogress = (event) => { progress.value = event.loaded / (event.total || 1); };
    request.onloadend = () => {
      line.remove();
      if (request.status >= 200 && request.status < 300) return resolve();
      let why = "the connection was interrupted";
      try { why = JSON.parse(request.responseText).error.message; } catch { /* no answer came */ }
      reject(new Error(file.name + " was not uploaded: " + why));
    };
    request.open("PUT", "/v1/files" + path);
    request.setRequestHeader(...condition);
    request.send(file);
  });
}

async function upload(files) {
  const directory = place();
  for (const file of files) {
    await act(async () => {
      const path = inside(directory, file.name);
      const old = await ask("GET", "stat" + path).catch((error) => {
        if (error.status !== 404) throw error;
      });
      if (old && !confirm(file.name + " already exists. Replace it?")) return;
      await send(file, path, old ? ["If-Match", old.etag] : ["If-None-Match", "*"]);
    })();
  }
}

// ---- Server

function table(id, columns, lines) {
  const cells = (tag, texts) => make("tr", {}, ...texts.map((text) => make(tag, {}, String(text))));
  const none = make("tr", {}, make("td", { className: "none" }, "None"));
  const rows = lines.map((line) => cells("td", line));
  $(id).replaceChildren(...(rows.length ? [cells("th", columns), ...rows] : [none]));
}

// A server that has all files itself refuses to list others.
function showStores(known) {
  const { stores = [], planned = 1, missing, leader } = known ?? {};
  $("cluster").hidden = stores.length === 0 && planned === 1;
  $("copies").textContent = stores.length + " of " + planned + " file stores registered, "
    + (missing ? missing + " replicas missing" : "no replicas missing") + "; leader: " + leader;
  table("stores", ["Store", "State", "Replicas", "Stored", "Free", "Group"],
    stores.map((s) => [s.address, s.state, s.copies, size(s.stored_bytes), size(s.free_bytes), s.group]));
}

async function showServer() {
  const names = ["status", "sessions", "leases", "locks"];
  const asked = names.map((name) => ask("GET", name));
  asked.push(ask("GET", "stores").catch(() => null));
  const [status, sessions, leases, locks, stores] = await Promise.all(asked);
  showStores(stores);
  const { total_bytes: total, available_bytes: free } = status;
  $("space").textContent = size(free) + " free of " + size(total) + ", " + status.inodes + " files and directories"
    + (status.secured ? "" : "; authentication is disabled");
  $("used").value = 1 - free / total;
  table("sessions", ["Client", "State"], sessions.map((s) => [s.client, s.state]));
  table("leases", ["Inode", "Client", "Access", "State", "Waiting"],
    leases.map((l) => [l.inode, l.client ?? "session " + l.session, l.access, l.state, l.waiters]));
  table("locks", ["Inode", "Path", "Client", "User", "Process", "Access", "Kind", "State"],
    locks.map((l) => [l.inode, l.path ?? "", l.client, l.uid ?? "", l.pid ?? "", l.access, l.kind, l.waiting_ms == null ? "held" : "waiting"]));
}

// ---- Both

let failed; // What is said while the server does not answer.

async function show() {
  const isServer = place() === "server";
  $("files").hidden = isServer;
  $("server").hidden = !isServer;
  $("to-files").ariaCurrent = isServer ? null : "page";
  $("to-server").ariaCurrent = isServer ? "page" : null;
  listen();
  try {
    await (isServer ? showServer() : showFiles(place()));
    failed?.remove();
  } catch (error) {
    failed?.remove();
    failed = say(error.message);
  }
}

$("upload").onclick = () => $("chosen").click();
$("chosen").onchange = async () => {
  await upload([...$("chosen").files]);
  $("chosen").value = "";
};
$("make").onclick = act(async () => {
  const name = prompt("Name of the new directory");
  if (name) await ask("POST", "directories" + inside(place(), name));
});
document.ondragover = (event) => {
  event.preventDefault();
  document.body.classList.toggle("dropping", place() !== "server");
};
document.ondragleave = () => document.body.classList.remove("dropping");
document.ondrop = (event) => {
  event.preventDefault();
  document.body.classList.remove("dropping");
  if (place() !== "server") upload([...event.dataTransfer.files]);
};
onhashchange = show;
document.onvisibilitychange = listen;
setInterval(() => { if (place() === "server" && !document.hidden) show(); }, REFRESH_MS);
show();
