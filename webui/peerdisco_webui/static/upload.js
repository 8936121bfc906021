// Uploads: files that were dropped or chosen wait in a list, and are then sent one after the other.
// The browser streams each from its disk to `POST /api/v1/tags/TAG/files`.

import { withConsent } from "./actions.js";
import { refresh } from "./live.js";
import { SILENT } from "./rest.js";

const FILES_MAX = 1000;
const HEAD_BYTES = 1 << 16;
const LINES = /\.(csv|tsv|txt|text|log|jsonl|ndjson|log\.\d+)$/i; // the last are rotated logs
const CONFLICT = 409;

const form = document.getElementById("upload");
const part = (selector, within = form) => within.querySelector(selector);
let queue = [];
let lastTag = "";
let sending = null; // the AbortController of the running uploads

async function add(found) {
  if (sending) return say("Wait until the current upload has finished.");
  queue.filter((item) => item.isDone).forEach((item) => item.row.remove());
  queue = queue.filter((item) => !item.isDone);
  part("#queue").hidden = false;
  if (queue.length + found.length > FILES_MAX) return say(`To upload more than ${FILES_MAX} files, use peerdisco ddfs push.`);
  say(found.length ? "" : "No files were found there.");
  const kinds = await Promise.all(found.map(hasLines));
  for (const [index, { name, file }] of found.entries()) {
    const row = part("template").content.firstElementChild.cloneNode(true);
    part(".name", row).textContent = part(".name", row).title = name;
    part(".count", row).textContent = size(file.size);
    part(".how", row).value = kinds[index] ? "1" : "0";
    part(".how", row).ariaLabel = `How to store ${name}`;
    part(".existing", row).ariaLabel = `What to do with ${name}`;
    part("progress", row).ariaLabel = `Upload of ${name}`;
    part("ul").append(row);
    queue.push({ name, file, row, isDone: false });
  }
  showTotal();
  (part("#target") ?? part("#send")).focus();
}

async function hasLines({ name, file }) {
  if (!LINES.test(name) || !file.size) return false;
  try {
    const head = new Uint8Array(await file.slice(0, HEAD_BYTES).arrayBuffer());
    new TextDecoder("utf-8", { fatal: true }).decode(head, { stream: true });
    if (head[0] === 0xef && head[1] === 0xbb && head[2] === 0xbf) return false; // keeps the byte order mark
    return !head.includes(0) && (head.includes(10) || file.size < HEAD_BYTES);
  } catch {
    return false;
  }
}

// The files of dropped entries. Those in folders keep their paths, so that names do not collide.
async function filesIn(entries, found = []) {
  for (const entry of entries) {
    if (found.length > FILES_MAX) break;
    if (entry.isFile) {
      found.push({ name: entry.fullPath.slice(1), file: await new Promise((...ends) => entry.file(...ends)) });
      continue;
    }
    const reader = entry.createReader();
    const next = () => new Promise((...ends) => reader.readEntries(...ends));
    for (let some = await next(); some.length; some = await next()) await filesIn(some, found);
  }
  return found;
}

async function sendAll() {
  const tag = form.dataset.tag || part("#target").value;
  // To skip or replace a file was chosen for one tag only.
  if (tag !== lastTag) for (const { row } of queue) part(".existing", row).hidden = true;
  lastTag = tag;
  const { signal } = (sending = new AbortController());
  setBusy(true);
  // Parquet files go last, because a tag that has only such files refuses other formats.
  const isParquet = ({ name }) => /\.(parquet|parq|pq)$/i.test(name);
  for (const item of [...queue].sort((one, other) => isParquet(one) - isParquet(other))) {
    if (item.isDone || signal.aborted) continue;
    reveal(item);
    await send(item, tag, signal);
    showTotal();
  }
  sending = null;
  setBusy(false);
  const left = queue.filter((item) => !item.isDone);
  if (left.length) reveal(left[0]);
  if (left.length) say(`${left.length} of ${queue.length} not stored. Press Upload to continue.`);
  else if (!form.dataset.tag && queue.length) return location.assign(`/data/${encodeURIComponent(tag)}`);
  else say("Done.");
  await refresh();
}

async function send(item, tag, signal) {
  const [how, existing, bar, outcome] = [".how", ".existing", "progress", ".outcome"].map((one) => part(one, item.row));
  const show = (text, isBad = false) => {
    outcome.textContent = text;
    outcome.classList.toggle("bad", isBad);
  };
  const query = { name: item.name, chunk: how.value, existing: existing.hidden ? "refuse" : existing.value };
  const path = `/api/v1/tags/${encodeURIComponent(tag)}/files?${new URLSearchParams(query)}`;
  try {
    if (query.existing !== "skip") {
      await item.file.slice(0, 1).arrayBuffer().catch(() => Promise.reject(new Error("The file has changed, or cannot be read: choose it again.")));
      // Refusals and questions come before the bytes are sent.
      if ((await withConsent((address) => post(address, null, signal), `${path}&dry_run=1`, "Upload")) === false) return sending.abort();
      await post(path, item.file, signal, ({ loaded, total }) => {
        bar.value = loaded / total;
        show(loaded < total ? `${Math.floor((100 * loaded) / total)} %` : "storing…");
      });
      bar.value = 1;
    }
    show(query.existing === "skip" ? "skipped" : "✓ stored");
    item.isDone = how.disabled = existing.hidden = true;
  } catch (error) {
    bar.value = 0;
    const isTaken = error.status === CONFLICT && existing.hidden;
    show(isTaken ? "already in the tag" : error.message, true);
    if (isTaken) [existing.hidden, existing.value] = [false, "skip"];
  }
}

function reveal({ row }) {
  const list = part("ul");
  list.scrollTop = row.offsetTop - list.clientHeight / 2;
}

function showTotal() {
  const done = queue.filter((item) => item.isDone).length;
  const bytes = queue.reduce((sum, { file }) => sum + file.size, 0);
  part("#total").textContent = queue.length > 1 ? `${done ? `${done} of ` : ""}${queue.length} files, ${size(bytes)}` : "";
  part("#all").hidden = form.querySelectorAll("ul .existing:not([hidden])").length < 2;
  if (part("#all").hidden) part("#all select").value = "skip";
}

// Not fetch, which does not tell how much it has sent.
function post(path, body, signal, onprogress = null) {
  return new Promise((resolve, reject) => {
    if (signal.aborted) return reject(new Error("cancelled"));
    const request = new XMLHttpRequest();
    let isSent = false;
    request.open("POST", path);
    request.setRequestHeader("X-Peerdisco", "1");
    request.responseType = "json";
    request.upload.onprogress = onprogress;
    request.upload.onload = () => (isSent = body !== null);
    request.onerror = () => reject(new Error(SILENT));
    request.onabort = () => reject(new Error(isSent ? "cancelled, but it may have been stored" : "cancelled"));
    request.onload = () => {
      const { status, statusText, response } = request;
      if (status < 300) resolve();
      else reject(Object.assign(new Error(response?.detail ?? `${status} ${statusText}`), { status, type: response?.type }));
    };
    signal.onabort = () => request.abort();
    request.send(body);
  });
}

function setBusy(isBusy) {
  part("#send").disabled = isBusy;
  part("[type=reset]").textContent = isBusy ? "Cancel" : "Clear";
  say("");
}

function say(text) {
  part("[role=status]").textContent = text;
}

function size(bytes) {
  const power = Math.min(Math.floor(Math.log10(bytes || 1) / 3), 4);
  return `${(bytes / 1000 ** power).toFixed(power ? 1 : 0)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

function onDrag(event) {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault(); // or the browser would open the file
  const isOpen = form.checkVisibility();
  document.body.classList.toggle("dropping", isOpen && event.type === "dragover");
  if (!isOpen) event.dataTransfer.dropEffect = "none";
  if (!isOpen || event.type !== "drop") return;
  const entries = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
  if (!entries.length) return add(named(event.dataTransfer.files));
  filesIn(entries).then(add, (error) => add([]).then(() => say(`Cannot read the dropped files: ${error.message}`)));
}

function named(files) {
  return [...files].map((file) => ({ name: file.name, file }));
}

if (form) {
  for (const type of ["dragover", "dragleave", "drop"]) document.addEventListener(type, onDrag);
  part("#choose").addEventListener("click", () => part("#chosen").click());
  part("#chosen").addEventListener("change", ({ target }) => {
    add(named(target.files));
    target.value = "";
  });
  part("#all select").addEventListener("change", ({ target }) => {
    for (const { row } of queue) part(".existing", row).value = target.value;
  });
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    if (!sending) sendAll();
  });
  form.addEventListener("reset", (event) => {
    event.preventDefault();
    if (sending) return sending.abort();
    queue = [];
    part("ul").replaceChildren();
    part("#queue").hidden = true;
  });
  addEventListener("beforeunload", (event) => sending && event.preventDefault());
}
