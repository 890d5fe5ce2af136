// Uploads files and folders concurrently. Large files are sent in parts, and resume after a lost connection.
import { locale, translate, sizeText } from "./i18n.js";

const CONCURRENCY = 3;
const PARTS_MAX = 9000;
const TRIES_MAX = 12;

const dropZone = document.querySelector(".drop");
const PART_SIZE_BYTES = Number(dropZone?.dataset.partSize); // Larger files use multipart uploads.
const panel = document.getElementById("uploads");
const files = []; // Every upload that this page has started: { file, key, state, sent, … }
let startedAt = 0;

class UploadError extends Error {
  constructor(status, message) {
    super(message || translate("scripts.failed", { status }));
    this.status = status;
  }
}

const uploadUrl = (path, item, more = {}) =>
  `${path}?${new URLSearchParams({ bucket: dropZone.dataset.bucket, key: item.key, ...more })}`;

/** Send one request and track its progress. An error with status 0 means that the connection was lost. */
function send(item, method, url, body, headers = {}) {
  return new Promise((done, fail) => {
    const request = new XMLHttpRequest();
    const before = item.sent;
    item.request = request;
    request.upload.onprogress = (at) => { item.sent = before + Math.min(at.loaded, body?.size ?? 0); };
    request.onerror = () => { item.sent = before; fail(new UploadError(0, translate("scripts.connection_lost"))); };
    request.onabort = () => fail(new UploadError(-1, translate("scripts.canceled")));
    request.onload = () => {
      if (request.status < 300) return done(request.responseText);
      item.sent = before;
      fail(new UploadError(request.status, request.responseText));
    };
    request.open(method, url);
    for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
    request.send(body);
  });
}

/** Send a request, retrying with exponential backoff after network errors and temporary server errors. */
async function sendWithRetries(item, ...request) {
  for (let tries = 1; ; tries += 1) {
    try {
      return await send(item, ...request);
    } catch (error) {
      const isTemporary = error.status === 0 || error.status >= 500 || error.status === 429;
      if (!isTemporary || tries === TRIES_MAX || item.state === "canceled") throw error;
      const seconds = Math.min(2 ** tries, 30);
      item.message = translate("scripts.retrying", { why: error.message, seconds });
      await new Promise((wake) => { item.wake = wake; setTimeout(wake, seconds * 1000); });
      if (item.state === "canceled") throw new UploadError(-1, translate("scripts.canceled"));
      item.message = "";
    }
  }
}

async function sendWhole(item) {
  const headers = { "Content-Type": item.file.type || "application/octet-stream" };
  if (!item.replace) headers["If-None-Match"] = "*";
  await sendWithRetries(item, "PUT", uploadUrl("/objects", item), item.file, headers);
}

async function sendInParts(item) {
  const { file } = item;
  const storageKey = `upload ${dropZone.dataset.bucket}/${item.key} ${file.size} ${file.lastModified}`;
  const type = { "Content-Type": file.type || "application/octet-stream" };
  const ifNew = item.replace ? {} : { "If-None-Match": "*" };
  const partSize = Math.max(PART_SIZE_BYTES, Math.ceil(file.size / PARTS_MAX / 2 ** 20) * 2 ** 20);
  let upload = localStorage.getItem(storageKey);
  let parts = {};
  const tags = new URLSearchParams();
  if (upload) { // Resume an earlier upload, which may be from a page that has been closed.
    try {
      const stored = JSON.parse(await sendWithRetries(item, "GET", uploadUrl("/uploads", item, { upload })));
      parts = stored.parts;
      for (const [part, tag] of Object.entries(stored.tags ?? {})) tags.set(part, tag);
    } catch (error) {
      if (error.status !== 404 && error.status !== 403) throw error; // Upload-only users get 403 and start over.
      upload = null;
    }
  }
  if (!upload) {
    ({ upload } = JSON.parse(await sendWithRetries(item, "POST", uploadUrl("/uploads", item), null, { ...type, ...ifNew })));
    localStorage.setItem(storageKey, upload);
  }
  item.abort = () => {
    localStorage.removeItem(storageKey);
    fetch(uploadUrl("/uploads", item, { upload }), { method: "DELETE" });
  };
  item.sent = Object.values(parts).reduce((sum, size) => sum + size, 0);
  item.skipped = item.sent;
  for (let part = 1, at = 0; at < file.size; part += 1, at += partSize) {
    const piece = file.slice(at, at + partSize);
    if (parts[part] === piece.size) continue;
    tags.set(part, JSON.parse(await sendWithRetries(item, "PUT", uploadUrl("/uploads", item, { upload, part }), piece)).tag);
  }
  await sendWithRetries(item, "POST", uploadUrl("/uploads/complete", item, { upload, size: file.size }), tags,
    { ...ifNew, Accept: "application/json" });
  localStorage.removeItem(storageKey);
}

async function work() {
  for (;;) {
    const item = files.find((each) => each.state === "queued");
    if (!item) return;
    item.state = "uploading";
    item.sent = item.skipped = 0;
    try {
      await (item.file.size > PART_SIZE_BYTES ? sendInParts(item) : sendWhole(item));
      item.state = "stored";
      item.sent = item.file.size;
    } catch (error) {
      if (item.state !== "canceled") item.state = error.status === 412 ? "conflict" : "failed";
      item.message = item.state === "conflict" ? translate("scripts.already_exists") : error.message;
    }
  }
}

async function upload(chosen) {
  if (!chosen.length) return;
  startedAt ||= performance.now();
  for (const { file, name } of chosen) {
    files.push({ file, key: decodeURIComponent(dropZone.dataset.folder) + name, name, state: "queued", sent: 0, skipped: 0, message: "" });
  }
  panel.hidden = false;
  start();
}

let workers = 0;
function start() {
  while (workers < CONCURRENCY && files.some((each) => each.state === "queued")) {
    workers += 1;
    work().finally(() => { workers -= 1; finish(); });
  }
  show();
}

function finish() {
  show();
  if (workers) return;
  if (files.some((each) => each.state === "queued")) return start();
  const isDone = files.every((each) => each.state === "stored" || each.state === "canceled");
  if (isDone && !("unlisted" in dropZone.dataset)) location.reload(); // Without a listing, keep the panel as confirmation.
}

const isActive = (item) => item.state === "queued" || item.state === "uploading";

function retry(items, replace = false) {
  for (const item of items) Object.assign(item, { state: "queued", message: "", replace: item.replace || replace });
  start();
}

function cancel(item) {
  const running = item.state === "uploading";
  item.state = "canceled";
  item.message = translate("scripts.canceled");
  item.abort?.();
  item.wake?.();
  if (running) item.request?.abort();
  finish();
}

function formatDuration(seconds) {
  if (seconds < 60) return `${Math.ceil(seconds)} s`;
  return seconds < 5400 ? `${Math.round(seconds / 60)} min` : `${(seconds / 3600).toLocaleString(locale, { maximumFractionDigits: 1 })} h`;
}

function button(text, act) {
  const element = document.createElement("button");
  element.type = "button";
  element.className = "quiet";
  element.textContent = text;
  element.onclick = act;
  return element;
}

/** Show buttons, given by text key. They are rebuilt only when the set changes, so that they keep focus. */
function setButtons(container, buttons) {
  const keys = Object.keys(buttons).join();
  if (container.dataset.keys === keys) return;
  container.dataset.keys = keys;
  container.replaceChildren(...Object.entries(buttons).map(([key, act]) => button(translate(key), act)));
}

function row(item) {
  if (!item.row) {
    item.row = document.createElement("li");
    item.row.append(document.createElement("span"), document.createElement("progress"), document.createElement("span"));
    item.row.children[1].setAttribute("aria-label", item.name);
  }
  const [name, bar, buttons] = item.row.children;
  const text = item.message ? `${item.name}: ${item.message}` : item.name;
  if (name.textContent !== text) name.textContent = text;
  bar.hidden = item.state !== "uploading";
  bar.max = item.file.size || 1;
  bar.value = item.sent;
  setButtons(buttons, {
    ...(item.state === "conflict" && { "scripts.replace": () => retry([item], true) }),
    ...(item.state === "failed" && { "scripts.retry": () => retry([item]) }),
    ...(isActive(item) && { "scripts.cancel": () => cancel(item) }),
  });
  return item.row;
}

function show() {
  if (!panel.firstElementChild) {
    panel.innerHTML = '<p><strong role="status"></strong> <span></span> <span></span></p><ul></ul>';
  }
  const [line, list] = panel.children;
  const [countLabel, speedLabel, buttons] = line.children;
  const inState = (state) => files.filter((each) => each.state === state);
  const stored = translate("scripts.uploaded", { count: inState("stored").length, all: files.length });
  if (countLabel.textContent !== stored) countLabel.textContent = stored;
  const sent = files.reduce((sum, each) => sum + each.sent - each.skipped, 0);
  const left = files.filter(isActive).reduce((sum, each) => sum + each.file.size - each.sent, 0);
  const speed = sent / ((performance.now() - startedAt) / 1000 || 1);
  const isRunning = files.some(isActive);
  speedLabel.textContent = isRunning && speed > 0 ? translate("scripts.speed", { speed: sizeText(speed), time: formatDuration(left / speed) }) : "";
  setButtons(buttons, {
    ...(inState("conflict").length && { "scripts.replace_all": () => retry(inState("conflict"), true) }),
    ...(inState("failed").length && { "scripts.retry_all": () => retry(inState("failed")) }),
    ...(isRunning ? { "scripts.cancel_all": () => files.filter(isActive).forEach(cancel) } : { "scripts.reload": () => location.reload() }),
  });
  const rows = files.filter((each) => each.state !== "stored").slice(0, 100).map(row); // Limit the rows, as there can be thousands.
  if (rows.length !== list.children.length || rows.some((each, at) => list.children[at] !== each)) list.replaceChildren(...rows);
}

/** Return the files of a dropped file or folder, including those in subfolders. */
async function collectFiles(entry, path = "") {
  if (entry.isFile) {
    return [{ file: await new Promise((done, fail) => entry.file(done, fail)), name: path + entry.name }];
  }
  const reader = entry.createReader();
  const collected = [];
  for (;;) { // readEntries returns at most 100 entries per call.
    const batch = await new Promise((done, fail) => reader.readEntries(done, fail));
    if (!batch.length) return collected;
    for (const each of batch) collected.push(...await collectFiles(each, `${path}${entry.name}/`));
  }
}

if (dropZone) {
  for (const input of dropZone.querySelectorAll("input")) {
    input.addEventListener("change", () => {
      upload([...input.files].map((file) => ({ file, name: file.webkitRelativePath || file.name })));
      input.value = "";
    });
  }
  for (const name of ["dragover", "dragleave", "drop"]) {
    document.addEventListener(name, async (event) => {
      if (!event.dataTransfer?.types.includes("Files")) return;
      event.preventDefault();
      dropZone.classList.toggle("over", name === "dragover");
      if (name !== "drop") return;
      const entries = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
      upload((await Promise.all(entries.map((entry) => collectFiles(entry)))).flat());
    });
  }
  setInterval(() => { if (workers) show(); }, 500);
  addEventListener("beforeunload", (event) => { if (workers) event.preventDefault(); });
}
