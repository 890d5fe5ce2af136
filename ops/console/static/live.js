// Adds requests to the page as they finish.
import { locale, translate, sizeText } from "./i18n.js";

const POLL_INTERVAL_MS = 2000;
const ROWS_MAX = 300;
const table = document.querySelector("#requests tbody");
const pause = document.getElementById("pause");
const watcher = `console-${Math.random().toString(36).slice(2)}`;
let paused = false;

function createRow(request) {
  const element = document.createElement("tr");
  const cells = [
    [new Date(request.at_ms).toLocaleTimeString(locale)],
    [`${request.operation || "–"} ${[request.bucket, request.key].filter(Boolean).join("/")}`],
    [`${request.status} ${request.error_code}`, request.status >= 500 ? "error" : request.status >= 400 ? "warning" : ""],
    [`${request.total_ms.toLocaleString(locale, { maximumFractionDigits: 1 })} ms`, "number"],
    [request.bytes_in ? sizeText(request.bytes_in) : "", "number wide"],
    [request.bytes_out ? sizeText(request.bytes_out) : "", "number wide"],
    [request.remote, "wide"],
  ];
  for (const [text, style = ""] of cells) {
    const cell = element.insertCell();
    cell.textContent = text;
    cell.className = style;
  }
  return element;
}

async function poll() {
  if (paused || document.hidden) return;
  const query = new URLSearchParams(location.search);
  query.set("watcher", watcher);
  const response = await fetch(`/requests/new?${query}`, { headers: { Accept: "application/json" } }).catch(() => null);
  if (!response?.ok) return; // The next poll retries.
  const { requests } = await response.json();
  if (!requests.length) return;
  table.querySelector(".empty")?.closest("tr").remove();
  table.prepend(...requests.slice(-ROWS_MAX).reverse().map(createRow));
  while (table.rows.length > ROWS_MAX) table.lastElementChild.remove();
}

if (table) {
  pause.addEventListener("click", () => {
    paused = !paused;
    pause.textContent = translate(paused ? "scripts.resume" : "scripts.pause");
  });
  poll();
  setInterval(poll, POLL_INTERVAL_MS);
  document.addEventListener("visibilitychange", poll); // Catch up when the tab becomes visible.
}
