// Labels the time axis of each chart in local time, and shows values on hover or with the arrow keys.
import { locale } from "./i18n.js";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const CLOCK = { hour: "numeric", minute: "2-digit" };
const DATE = { day: "numeric", month: "short" };

const lastColumn = (plot) => plot.querySelector("svg").viewBox.baseVal.width;
const spanMs = (plot) => lastColumn(plot) * plot.dataset.slot * 1000;

function labelTimeAxis(plot) {
  const span = spanMs(plot);
  const now = Date.now();
  const days = span <= 7 * DAY_MS ? 2 : 7 * Math.ceil(span / (35 * DAY_MS));
  const step = span <= HOUR_MS ? HOUR_MS / 4 : span <= DAY_MS ? 6 * HOUR_MS : days * DAY_MS;
  const localNow = now - new Date().getTimezoneOffset() * 60_000;
  const labels = [];
  for (let ago = localNow % Math.min(step, DAY_MS); ago < span; ago += step) {
    if (ago < span * 0.06) continue; // The label would stick out of the chart.
    const label = document.createElement("span");
    label.textContent = new Date(now - ago).toLocaleString(locale, step > DAY_MS ? DATE : CLOCK);
    label.style.left = `${100 - (100 * ago) / span}%`;
    labels.push(label);
  }
  plot.nextElementSibling.replaceChildren(...labels);
}

function showValues(plot, position) {
  const last = lastColumn(plot);
  const column = Math.min(Math.max(Math.round(position), 0), last);
  const at = new Date(Date.now() - (last - column + 0.5) * plot.dataset.slot * 1000);
  const time = document.createElement("strong");
  time.textContent = at.toLocaleString(locale, spanMs(plot) > HOUR_MS ? { ...DATE, ...CLOCK } : CLOCK);
  const rows = [...plot.querySelectorAll("[data-values]")].map((series) => {
    const row = document.createElement("span");
    row.className = `legend ${series.getAttribute("class")}`;
    row.textContent = ` ${series.dataset.name}: ${series.dataset.values.split("|")[column]}`;
    return row;
  });
  const output = plot.querySelector("output");
  output.replaceChildren(time, ...rows);
  // The box goes beside the cursor, on the side with more room.
  const percent = (100 * column) / last;
  output.style.left = percent > 50 ? "auto" : `min(${percent}% + 0.75rem, 100% - ${output.offsetWidth}px)`;
  output.style.right = percent > 50 ? `min(${100 - percent}% + 0.75rem, 100% - ${output.offsetWidth}px)` : "auto";
  plot.querySelector(".cursor").setAttribute("d", `M${column} 0V${plot.querySelector("svg").viewBox.baseVal.height}`);
  plot.dataset.column = column;
}

function onPointer(event) {
  const plot = event.target.closest?.(".plot");
  if (!plot) return;
  const { left, width } = plot.getBoundingClientRect();
  showValues(plot, ((event.clientX - left) / width) * lastColumn(plot));
}

function onKeyDown(event) {
  const plot = event.target.closest?.(".plot");
  const step = { ArrowLeft: -1, ArrowRight: 1, PageUp: -10, PageDown: 10, Home: -Infinity, End: Infinity }[event.key];
  if (!plot) return;
  if (event.key === "Escape") plot.querySelector("output").replaceChildren();
  if (!step) return;
  event.preventDefault();
  showValues(plot, Number(plot.dataset.column ?? lastColumn(plot)) + step);
}

/** Follow the link of the highest burst at the clicked column, if the chart has a list of bursts. */
function onClick(event) {
  const plot = event.target.closest?.(".plot");
  if (!plot) return;
  const column = Number(plot.dataset.column);
  [...plot.closest("section").querySelectorAll("a[data-height]")]
    .filter(({ dataset }) => dataset.height > 0 && dataset.first <= column + 1 && dataset.last >= column - 1)
    .sort((one, other) => other.dataset.height - one.dataset.height)[0]?.click();
}

const labelTimeAxes = () => document.querySelectorAll(".plot").forEach(labelTimeAxis);

if (document.querySelector(".plot")) {
  labelTimeAxes();
  document.addEventListener("refreshed", labelTimeAxes);
  document.addEventListener("pointermove", onPointer);
  document.addEventListener("pointerdown", onPointer);
  document.addEventListener("click", onClick);
  document.addEventListener("keydown", onKeyDown);
}
