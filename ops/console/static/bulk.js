// Runs a bulk action by submitting its form once for each step, and shows the progress in a dialog.
import { translate } from "./i18n.js";

for (const all of document.querySelectorAll("input.all")) {
  const form = all.form;
  const boxes = () => [...form.querySelectorAll("tbody input[type=checkbox]")];
  const count = form.querySelector(".count");
  all.addEventListener("change", () => { for (const box of boxes()) box.checked = all.checked; });
  form.addEventListener("change", () => {
    const selected = boxes().filter((box) => box.checked).length;
    all.checked = selected > 0 && selected === boxes().length;
    all.indeterminate = selected > 0 && !all.checked;
    if (count) count.textContent = translate("scripts.selected", { count: selected });
  });
}

for (const form of document.querySelectorAll("form.bulk")) {
  form.addEventListener("submit", (event) => {
    const button = event.submitter;
    if (!button || "plain" in button.dataset) return;
    event.preventDefault();
    const fields = new FormData(form);
    if (button.name) { // A row's own button acts on that row and ignores the selection.
      fields.delete("key");
      fields.delete("folder");
      fields.set(button.name, button.value);
    }
    run(button.hasAttribute("formaction") ? button.formAction : form.action, fields, button.textContent.trim(), form.querySelector(".error"));
  });
}

/** Run a job. If it fails before anything has changed, its error goes to `formError`, so the form can be corrected. */
async function run(url, fields, title, formError) {
  const dialog = document.body.appendChild(document.createElement("dialog"));
  const heading = dialog.appendChild(document.createElement("h2"));
  const status = dialog.appendChild(document.createElement("p"));
  status.setAttribute("role", "status");
  dialog.appendChild(document.createElement("progress"));
  const failures = dialog.appendChild(document.createElement("ul"));
  const buttons = dialog.appendChild(Object.assign(document.createElement("div"), { className: "form-actions" }));
  const button = buttons.appendChild(document.createElement("button"));
  heading.textContent = dialog.ariaLabel = title;
  button.textContent = translate("scripts.stop");
  let stopped = false;
  let failed = 0;
  button.onclick = () => { stopped = true; };
  dialog.oncancel = (event) => { event.preventDefault(); stopped = true; };
  dialog.showModal();

  const body = new URLSearchParams(fields);
  let done = 0;
  try {
    do {
      const response = await fetch(url, { method: "POST", body, headers: { Accept: "application/json" } });
      if (!response.ok) throw new Error(await response.text());
      const step = await response.json();
      done += step.done;
      failed += step.failed;
      status.textContent = translate(failed ? "scripts.done_and_failed" : "scripts.done", { count: done, failed });
      for (const reason of step.reasons.slice(0, Math.max(0, 20 - failures.childElementCount))) {
        failures.appendChild(document.createElement("li")).textContent = reason;
      }
      body.set("begins", step.following);
      body.set("done", done);
      body.set("feed_start", step.feed_start ?? "");
    } while (body.get("begins") && !stopped);
  } catch (error) {
    failed += 1;
    failures.appendChild(document.createElement("li")).textContent = error.message;
  }
  if (!failed) return location.reload();
  if (formError && !done && failed === 1) {
    dialog.close();
    dialog.remove();
    return Object.assign(formError, { textContent: failures.textContent, hidden: false });
  }
  dialog.querySelector("progress").remove();
  button.textContent = translate("scripts.close");
  button.onclick = dialog.oncancel = () => location.reload();
  button.focus();
}
