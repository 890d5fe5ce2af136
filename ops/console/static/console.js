// Behavior that all pages share: local times, confirmation prompts, menus and copy buttons.
import "./buckets.js";
import "./drives.js";
import "./home.js";
import "./live.js";
import "./search.js";
import "./recent_folders.js";
import { translate, showTimes } from "./i18n.js";
import "./bulk.js";
import "./uploads.js";

showTimes(document);

// Ignore repeated submissions of a form, which would create a second access key or cause an error.
const RESUBMIT_DELAY_MS = 10_000;
let submittedAt = new WeakMap();
addEventListener("pageshow", () => { submittedAt = new WeakMap(); }); // This also fires on back navigation.
document.addEventListener("submit", (event) => {
  if (event.defaultPrevented || "plain" in (event.submitter?.dataset ?? {})) return; // These do not leave the page.
  const now = performance.now();
  if (now - (submittedAt.get(event.target) ?? -RESUBMIT_DELAY_MS) < RESUBMIT_DELAY_MS) event.preventDefault();
  else submittedAt.set(event.target, now);
});

document.addEventListener("click", async (event) => {
  if (event.target.closest("a[data-back]") && history.length > 1) {
    event.preventDefault(); // Going back in history preserves the form's input.
    history.back();
  }
  const button = event.target.closest("button, textarea");
  if (button?.dataset.confirm && !confirm(button.dataset.confirm)) event.preventDefault();
  if (button?.classList.contains("select")) button.select();
  if (button?.dataset.copy) await copyField(button);
  if (button && "more" in button.dataset) addRow(button);
  for (const menu of document.querySelectorAll("details.menu[open]")) {
    if (!menu.contains(event.target)) menu.open = false;
  }
});

document.addEventListener("focusin", (event) => { // Close a menu when keyboard focus leaves it.
  for (const menu of document.querySelectorAll("details.menu[open]")) {
    if (!menu.contains(event.target)) menu.open = false;
  }
});

document.addEventListener("toggle", (event) => { // Scroll a menu into view when it opens.
  if (event.target.matches("details.menu[open]")) event.target.querySelector(".card")?.scrollIntoView({ block: "nearest" });
}, true);

document.addEventListener("keydown", (event) => {
  const menu = event.key === "Escape" && event.target.closest("details.menu[open]");
  if (!menu) return;
  menu.open = false;
  menu.querySelector("summary").focus();
});

async function copyField(button) {
  const field = document.querySelector(button.dataset.copy);
  field.select();
  try {
    await navigator.clipboard.writeText(field.value);
  } catch {
    document.execCommand("copy"); // The Clipboard API is available only over TLS.
  }
  button.textContent = translate("scripts.copied");
}

function addRow(button) {
  const rows = button.closest("form").querySelector(".rows");
  const row = rows.lastElementChild.cloneNode(true);
  for (const field of row.querySelectorAll("input")) field.value = "";
  rows.append(row);
  row.querySelector("input").focus();
}
