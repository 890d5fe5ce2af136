// Uploads: several files at a time, whole folders, large files in parts that go on after a broken connection.
import { locale, say, sizeText } from "./say.js";

const AT_ONCE = 3;
const PARTS_MAX = 9000;
const TRIES_MAX = 12;

const place = document.querySelector(".drop");
const PART_SIZE_BYTES = Number(place?.dataset.partSize); // larger files go in parts
const panel = document.getElementById("uploads");
const files = []; // every file of this page: { file, key, state, sent, … }
let began = 0;

class Failed extends Error {
  constructor(status, message) {
    super(message || say("scripts.failed", { status }));
    this.status = status;
  }
}

const address = (path, item, more = {}) =>
  `${path}?${new URLSearchParams({ bucket: place.dataset.bucket, key: item.key, ...more })}`;

/** Sends one request with its progress. Status 0: the connection broke off. */
function send(item, method, where, body, headers = {}) {
  return new Promise((done, fail) => {
    const request = new XMLHttpRequest();
    const before = item.sent;
    item.request = request;
    request.upload.onprogress = (at) => { item.sent = before + Math.min(at.loaded, body?.size ?? 0); };
    request.onerror = () => { item.sent = before; fail(new Failed(0, say("scripts.connection_lost"))); };
    request.onabort = () => fail(new Failed(-1, say("scripts.canceled")));
    request.onload = () => {
      if (request.status < 300) return done(request.responseText);
      item.sent = before;
      fail(new Failed(request.status, request.responseText));
    };
    request.open(method, where);
    for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
    request.send(body);
  });
}

/** Tries again while the connection or the store is away. */
async function insist(item, ...request) {
  for (let tries = 1; ; tries += 1) {
    try {
      return await send(item, ...request);
    } catch (error) {
      const passing = error.status === 0 || error.status >= 500 || error.status === 429;
      if (!passing || tries === TRIES_MAX || item.state === "cancelled") throw error;
      const seconds = Math.min(2 ** tries, 30);
      item.says = say("scripts.retrying", { why: error.message, seconds });
      await new Promise((wake) => { item.wake = wake; setTimeout(wake, seconds * 1000); });
      if (item.state === "cancelled") throw new Failed(-1, say("scripts.canceled"));
      item.says = "";
    }
  }
}

async function sendWhole(item) {
  const headers = { "Content-Type": item.file.type || "application/octet-stream" };
  if (!item.replace) headers["If-None-Match"] = "*";
  await insist(item, "PUT", address("/objects", item), item.file, headers);
}

async function sendInParts(item) {
  const { file } = item;
  const known = `upload ${place.dataset.bucket}/${item.key} ${file.size} ${file.lastModified}`;
  const type = { "Content-Type": file.type || "application/octet-stream" };
  const ifNew = item.replace ? {} : { "If-None-Match": "*" };
  const partSize = Math.max(PART_SIZE_BYTES, Math.ceil(file.size / PARTS_MAX / 2 ** 20) * 2 ** 20);
  let upload = localStorage.getItem(known);
  let parts = {};
  const tags = new URLSearchParams();
  if (upload) { // begun before, perhaps by a page that was closed since
    try {
      const stored = JSON.parse(await insist(item, "GET", address("/uploads", item, { upload })));
      parts = stored.parts;
      for (const [part, tag] of Object.entries(stored.tags ?? {})) tags.set(part, tag);
    } catch (error) {
      if (error.status !== 404 && error.status !== 403) throw error; // 403: who may only store begins again
      upload = null;
    }
  }
  if (!upload) {
    ({ upload } = JSON.parse(await insist(item, "POST", address("/uploads", item), null, { ...type, ...ifNew })));
    localStorage.setItem(known, upload);
  }
  item.abort = () => {
    localStorage.removeItem(known);
    fetch(address("/uploads", item, { upload }), { method: "DELETE" });
  };
  item.sent = Object.values(parts).reduce((sum, size) => sum + size, 0);
  item.skipped = item.sent;
  for (let part = 1, at = 0; at < file.size; part += 1, at += partSize) {
    const piece = file.slice(at, at + partSize);
    if (parts[part] === piece.size) continue;
    tags.set(part, JSON.parse(await insist(item, "PUT", address("/uploads", item, { upload, part }), piece)).tag);
  }
  await insist(item, "POST", address("/uploads/complete", item, { upload, size: file.size }), tags,
    { ...ifNew, Accept: "application/json" });
  localStorage.removeItem(known);
}

async function work() {
  for (;;) {
    const item = files.find((each) => each.state === "waits");
    if (!item) return;
    item.state = "goes";
    item.sent = item.skipped = 0;
    try {
      await (item.file.size > PART_SIZE_BYTES ? sendInParts(item) : sendWhole(item));
      item.state = "stored";
      item.sent = item.file.size;
    } catch (error) {
      if (item.state !== "cancelled") item.state = error.status === 412 ? "taken" : "failed";
      item.says = item.state === "taken" ? say("scripts.already_exists") : error.message;
    }
  }
}

async function upload(chosen) {
  if (!chosen.length) return;
  began ||= performance.now();
  for (const { file, name } of chosen) {
    files.push({ file, key: decodeURIComponent(place.dataset.folder) + name, name, state: "waits", sent: 0, skipped: 0, says: "" });
  }
  panel.hidden = false;
  start();
}

let workers = 0;
function start() {
  while (workers < AT_ONCE && files.some((each) => each.state === "waits")) {
    workers += 1;
    work().finally(() => { workers -= 1; finish(); });
  }
  show();
}

function finish() {
  show();
  if (workers) return;
  if (files.some((each) => each.state === "waits")) return start();
  const isDone = files.every((each) => each.state === "stored" || each.state === "cancelled");
  if (isDone && !("unlisted" in place.dataset)) location.reload(); // without a list, this tells what is stored
}

const isOpen = (item) => item.state === "waits" || item.state === "goes";

function again(items, replace = false) {
  for (const item of items) Object.assign(item, { state: "waits", says: "", replace: item.replace || replace });
  start();
}

function cancel(item) {
  const running = item.state === "goes";
  item.state = "cancelled";
  item.says = say("scripts.canceled");
  item.abort?.();
  item.wake?.();
  if (running) item.request?.abort();
  finish();
}

function time(seconds) {
  if (seconds < 60) return `${Math.ceil(seconds)} s`;
  return seconds < 5400 ? `${Math.round(seconds / 60)} min` : `${(seconds / 3600).toLocaleString(locale, { maximumFractionDigits: 1 })} h`;
}

function button(text, act) {
  const made = document.createElement("button");
  made.type = "button";
  made.className = "quiet";
  made.textContent = text;
  made.onclick = act;
  return made;
}

/** Buttons, by the keys of their texts. They are made anew only when others are wanted: else they would lose the focus. */
function offer(place, buttons) {
  const wanted = Object.keys(buttons).join();
  if (place.dataset.shown === wanted) return;
  place.dataset.shown = wanted;
  place.replaceChildren(...Object.entries(buttons).map(([key, act]) => button(say(key), act)));
}

function row(item) {
  if (!item.row) {
    item.row = document.createElement("li");
    item.row.append(document.createElement("span"), document.createElement("progress"), document.createElement("span"));
    item.row.children[1].setAttribute("aria-label", item.name);
  }
  const [name, bar, buttons] = item.row.children;
  const text = item.says ? `${item.name}: ${item.says}` : item.name;
  if (name.textContent !== text) name.textContent = text;
  bar.hidden = item.state !== "goes";
  bar.max = item.file.size || 1;
  bar.value = item.sent;
  offer(buttons, {
    ...(item.state === "taken" && { "scripts.replace": () => again([item], true) }),
    ...(item.state === "failed" && { "scripts.retry": () => again([item]) }),
    ...(isOpen(item) && { "scripts.cancel": () => cancel(item) }),
  });
  return item.row;
}

function show() {
  if (!panel.firstElementChild) {
    panel.innerHTML = '<p><strong role="status"></strong> <span></span> <span></span></p><ul></ul>';
  }
  const [line, list] = panel.children;
  const [told, speedTold, buttons] = line.children;
  const those = (state) => files.filter((each) => each.state === state);
  const stored = say("scripts.uploaded", { count: those("stored").length, all: files.length });
  if (told.textContent !== stored) told.textContent = stored;
  const sent = files.reduce((sum, each) => sum + each.sent - each.skipped, 0);
  const left = files.filter(isOpen).reduce((sum, each) => sum + each.file.size - each.sent, 0);
  const speed = sent / ((performance.now() - began) / 1000 || 1);
  const going = files.some(isOpen);
  speedTold.textContent = going && speed > 0 ? say("scripts.speed", { speed: sizeText(speed), time: time(left / speed) }) : "";
  offer(buttons, {
    ...(those("taken").length && { "scripts.replace_all": () => again(those("taken"), true) }),
    ...(those("failed").length && { "scripts.retry_all": () => again(those("failed")) }),
    ...(going ? { "scripts.cancel_all": () => files.filter(isOpen).forEach(cancel) } : { "scripts.reload": () => location.reload() }),
  });
  const shown = files.filter((each) => each.state !== "stored").slice(0, 100).map(row); // of thousands, those that matter
  if (shown.length !== list.children.length || shown.some((each, at) => list.children[at] !== each)) list.replaceChildren(...shown);
}

/** The files of what was dropped, with those in folders. */
async function dropped(entry, path = "") {
  if (entry.isFile) {
    return [{ file: await new Promise((done, fail) => entry.file(done, fail)), name: path + entry.name }];
  }
  const reader = entry.createReader();
  const found = [];
  for (;;) { // it tells a hundred at a time
    const some = await new Promise((done, fail) => reader.readEntries(done, fail));
    if (!some.length) return found;
    for (const each of some) found.push(...await dropped(each, `${path}${entry.name}/`));
  }
}

if (place) {
  for (const input of place.querySelectorAll("input")) {
    input.addEventListener("change", () => {
      upload([...input.files].map((file) => ({ file, name: file.webkitRelativePath || file.name })));
      input.value = "";
    });
  }
  for (const name of ["dragover", "dragleave", "drop"]) {
    document.addEventListener(name, async (event) => {
      if (!event.dataTransfer?.types.includes("Files")) return;
      event.preventDefault();
      place.classList.toggle("over", name === "dragover");
      if (name !== "drop") return;
      const entries = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
      upload((await Promise.all(entries.map((entry) => dropped(entry)))).flat());
    });
  }
  setInterval(() => { if (workers) show(); }, 500);
  addEventListener("beforeunload", (event) => { if (workers) event.preventDefault(); });
}
