// Validates the URL when it changes and filters the event types. The form also works without JavaScript.
const url = document.getElementById("url");
const check = document.getElementById("check");
const search = document.getElementById("search");

check && url.addEventListener("change", async () => {
  const response = await fetch(location.href, { method: "POST", body: new FormData(url.form, check) });
  const note = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("url-note");
  const currentNote = document.getElementById("url-note");
  if (!note) return;
  currentNote.className = note.className;
  currentNote.textContent = note.textContent;
  url.toggleAttribute("aria-invalid", note.classList.contains("wh-bad"));
});

if (search) {
  search.hidden = false;
  search.addEventListener("input", () => {
    const query = search.value.trim().toLowerCase();
    for (const group of document.querySelectorAll("#types fieldset")) {
      for (const label of group.querySelectorAll("label")) label.hidden = !label.textContent.toLowerCase().includes(query);
      group.hidden = !group.querySelector("label:not([hidden])");
    }
  });
}
