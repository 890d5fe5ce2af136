// Fills in the columns of the bucket list after the page loads, because they are slower to get than the names.
const BATCH_SIZE = 50;
const PAUSE_MAX_MS = 64_000;
const rows = [...document.querySelectorAll("tr[data-bucket]")];

/** Fill in a batch of rows, and return the rows whose size is still being calculated. */
async function fill(batch) {
  const query = new URLSearchParams(batch.map((row) => ["bucket", row.dataset.bucket]));
  const response = await fetch(`/buckets/facts?${query}`, { headers: { Accept: "application/json" } });
  const result = response.ok ? await response.json() : { buckets: {}, counted: false };
  for (const row of batch) {
    const columns = result.buckets[row.dataset.bucket] ?? {};
    for (const cell of row.querySelectorAll("[data-column]")) {
      cell.textContent = columns[cell.dataset.column] ?? "–";
      if (columns.warned === cell.dataset.column) cell.classList.add("warning");
    }
  }
  if (response.ok && !result.counted) document.querySelector(".uncounted").hidden = false;
  return result.counted ? batch.filter((row) => row.querySelector("[data-column=size]")?.textContent === "–") : [];
}

async function fillAll() {
  let pending = rows;
  for (let pause = 500; pending.length && pause <= PAUSE_MAX_MS; pause *= 2) {
    const counting = [];
    for (let from = 0; from < pending.length; from += BATCH_SIZE) {
      counting.push(...await fill(pending.slice(from, from + BATCH_SIZE)));
    }
    pending = counting;
    if (pending.length) await new Promise((wake) => { setTimeout(wake, pause); });
  }
}

fillAll();
