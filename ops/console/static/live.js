// Adds requests to the page as they finish.
import { locale, say, sizeText } from "./say.js";

const EVERY_MS = 2000;
const ROWS_MAX = 300;
const table = document.querySelector("#requests tbody");
const pause = document.getElementById("pause");
const watcher = `console-${Math.random().toString(36).slice(2)}`;
let paused = false;

function row(request) {
  const made = document.createElement("tr");
  const cells = [
    [new Date(request.at_ms).toLocaleTimeString(locale)],
    [`${request.operation || "–"} ${[request.bucket, request.key].filter(Boolean).join("/")}`],
    [`${request.status} ${request.error_code}`, request.status >= 500 ? "refused" : request.status >= 400 ? "warning" : ""],
    [`${request.total_ms.toLocaleString(locale, { maximumFractionDigits: 1 })} ms`, "number"],
    [request.bytes_in ? sizeText(request.bytes_in) : "", "number wide"],
    [request.bytes_out ? sizeText(request.bytes_out) : "", "number wide"],
    [request.remote, "wide"],
  ];
  for (const [text, style = ""] of cells) {
    const cell = made.insertCell();
    cell.textContent = text;
    cell.className = style;
  }
  return made;
}

async function look() {
  if (paused || document.hidden) return;
  const asked = new URLSearchParams(location.search);
  asked.set("watcher", watcher);
  const answer = await fetch(`/requests/new?${asked}`, { headers: { Accept: "application/json" } }).catch(() => null);
  if (!answer?.ok) return; // the next time, perhaps
  const { requests } = await answer.json();
  if (!requests.length) return;
  table.querySelector(".empty")?.closest("tr").remove();
  table.prepend(...requests.slice(-ROWS_MAX).reverse().map(row));
  while (table.rows.length > ROWS_MAX) table.lastElementChild.remove();
}

if (table) {
  pause.addEventListener("click", () => {
    paused = !paused;
    pause.textContent = say(paused ? "scripts.resume" : "scripts.pause");
  });
  look();
  setInterval(look, EVERY_MS);
  document.addEventListener("visibilitychange", look); // what came meanwhile
}
