// Refreshes the overview page, keeping expanded sections open, and shows chart values on hover or arrow keys.
import { locale } from "./i18n.js";

const POLL_INTERVAL_MS = 10_000;
const container = document.getElementById("now");

async function refresh() {
  if (document.hidden || container.contains(document.activeElement) || container.querySelector("svg:hover")) return;
  const response = await fetch(container.dataset.refresh).catch(() => null); // The next poll retries.
  if (!response?.ok || response.redirected) return;
  const open = [...container.querySelectorAll("details[open]")].map((each) => each.id);
  container.innerHTML = await response.text(); // The server has rendered and escaped this HTML.
  for (const id of open) document.getElementById(id)?.setAttribute("open", "");
}

function showValue(graph, position) {
  const values = graph.dataset.values.split("|");
  const column = Math.min(Math.max(Math.round(position), 0), values.length - 1);
  const slotMs = graph.closest("[data-slot]").dataset.slot * 1000;
  const at = new Date(Date.now() - (values.length - column - 0.5) * slotMs);
  const format = { hour: "numeric", minute: "2-digit", ...(slotMs * values.length > 86_400_000 && { day: "numeric", month: "short" }) };
  graph.dataset.column = column;
  graph.parentElement.querySelector("output").textContent = `${at.toLocaleString(locale, format)}: ${values[column]}`;
}

function onPointerMove(event) {
  const graph = event.target.closest?.("svg[data-values]");
  if (!graph) return;
  const { left, width } = graph.getBoundingClientRect();
  showValue(graph, ((event.clientX - left) / width) * graph.viewBox.baseVal.width);
}

function onKeyDown(event) {
  const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  const graph = event.target.closest?.("svg[data-values]");
  if (!by || !graph) return;
  event.preventDefault();
  showValue(graph, Number(graph.dataset.column ?? graph.viewBox.baseVal.width) + by);
}

if (container) {
  setInterval(refresh, POLL_INTERVAL_MS);
  document.addEventListener("visibilitychange", refresh);
  container.addEventListener("pointermove", onPointerMove);
  container.addEventListener("keydown", onKeyDown);
}
