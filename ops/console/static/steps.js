// Work on many objects: the form is sent again and again, each time for the next step, with the progress shown.
import { say } from "./say.js";

for (const all of document.querySelectorAll("input.all")) {
  const form = all.form;
  const boxes = () => [...form.querySelectorAll("tbody input[type=checkbox]")];
  const count = form.querySelector(".count");
  all.addEventListener("change", () => { for (const box of boxes()) box.checked = all.checked; });
  form.addEventListener("change", () => {
    const ticked = boxes().filter((box) => box.checked).length;
    all.checked = ticked > 0 && ticked === boxes().length;
    all.indeterminate = ticked > 0 && !all.checked;
    if (count) count.textContent = say("scripts.selected", { count: ticked });
  });
}

for (const form of document.querySelectorAll("form.steps")) {
  form.addEventListener("submit", (event) => {
    const button = event.submitter;
    if (!button || "plain" in button.dataset) return;
    event.preventDefault();
    const fields = new FormData(form);
    if (button.name) { // it stands for one thing, whatever is ticked
      fields.delete("key");
      fields.delete("folder");
      fields.set(button.name, button.value);
    }
    run(button.hasAttribute("formaction") ? button.formAction : form.action, fields, button.textContent);
  });
}

async function run(address, fields, title) {
  const dialog = document.body.appendChild(document.createElement("dialog"));
  const heading = dialog.appendChild(document.createElement("h2"));
  const said = dialog.appendChild(document.createElement("p"));
  said.setAttribute("role", "status");
  dialog.appendChild(document.createElement("progress"));
  const failures = dialog.appendChild(document.createElement("ul"));
  const button = dialog.appendChild(document.createElement("button"));
  heading.textContent = title;
  button.textContent = say("scripts.stop");
  let stopped = false;
  let failed = 0;
  button.onclick = () => { stopped = true; };
  dialog.oncancel = (event) => { event.preventDefault(); stopped = true; };
  dialog.showModal();

  const body = new URLSearchParams(fields);
  let done = 0;
  try {
    do {
      const answer = await fetch(address, { method: "POST", body, headers: { Accept: "application/json" } });
      if (!answer.ok) throw new Error(await answer.text());
      const step = await answer.json();
      done += step.done;
      failed += step.failed;
      said.textContent = say(failed ? "scripts.done_and_failed" : "scripts.done", { count: done, failed });
      for (const reason of step.reasons.slice(0, Math.max(0, 20 - failures.childElementCount))) {
        failures.appendChild(document.createElement("li")).textContent = reason;
      }
      body.set("begins", step.following);
      body.set("done", done);
    } while (body.get("begins") && !stopped);
  } catch (error) {
    failed += 1;
    failures.appendChild(document.createElement("li")).textContent = error.message;
  }
  if (!failed) return location.reload();
  dialog.querySelector("progress").remove();
  button.textContent = say("scripts.close");
  button.onclick = dialog.oncancel = () => location.reload();
  button.focus();
}
