// Loads the filter preview without leaving the page, so that secrets in the form are kept.
{
  const button = document.getElementById("preview-filter");
  const output = document.getElementById("filter-preview");
  let controller;

  const clear = () => {
    controller?.abort();
    output.replaceChildren();
  };

  button.form.addEventListener("input", clear);
  button.addEventListener("click", async () => {
    clear();
    controller = new AbortController();
    const { signal } = controller;
    const body = new FormData(button.form);
    body.set("preview_filter", "1");
    try {
      const response = await fetch(location.href, { method: "POST", body, signal });
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      output.replaceChildren(...page.getElementById(output.id).childNodes);
    } catch {
      if (!signal.aborted) output.textContent = button.dataset.error;
    }
  });
}
