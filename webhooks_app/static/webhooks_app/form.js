// Validates the URL and edits header rows. The form also works without JavaScript.

// After Back, Chromium would restore some fields by position and without an event, also in collapsed sections.
document.querySelector(".wh-form")?.closest("form")?.setAttribute("autocomplete", "off");

const url = document.getElementById("url");
const check = document.getElementById("check");

check && url.addEventListener("change", async () => {
  const response = await fetch(location.href, { method: "POST", body: new FormData(url.form, check) });
  const note = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("url-note");
  const currentNote = document.getElementById("url-note");
  if (!note) return;
  currentNote.className = note.className;
  currentNote.textContent = note.textContent;
  url.ariaInvalid = note.classList.contains("wh-bad") ? "true" : null;
});

const headers = document.getElementById("headers");

function clearHeaderRow(row) {
  for (const note of row.querySelectorAll(".wh-note")) note.remove();
  for (const input of row.querySelectorAll("input")) {
    if (input.type === "checkbox") input.checked = false;
    else input.value = "";
    for (const name of ["placeholder", "aria-invalid", "aria-describedby"]) input.removeAttribute(name);
  }
}

function appendHeaderRow() {
  const rows = [...headers.querySelectorAll(".wh-header")];
  if (rows.length >= Number(headers.dataset.maxRows)) return rows.at(-1);
  const row = rows.at(-1).cloneNode(true);
  clearHeaderRow(row);
  for (const input of row.querySelectorAll("input")) input.id = input.name = input.name.replace(/\d+/, rows.length);
  for (const label of row.querySelectorAll("[for]")) label.htmlFor = label.htmlFor.replace(/\d+/, rows.length);
  rows.at(-1).after(row);
  return row;
}

headers?.addEventListener("click", ({ target }) => {
  if (target.matches("[data-add]")) {
    const row = headers.querySelector(".wh-header[hidden]") ?? appendHeaderRow();
    row.hidden = false;
    row.querySelector("input").focus();
  } else if (target.matches("[data-remove]")) {
    // The blank inputs stay in the form, so that the server can tell that the last header was removed.
    clearHeaderRow(target.parentElement);
    target.parentElement.hidden = true;
    headers.querySelector("[data-add]").focus();
  }
});
