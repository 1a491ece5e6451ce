// Ignores a second click while a form waits for its response, which the second request would discard. A form with
// data-busy also shows that it is waiting for the receiver, which can take a minute.
addEventListener("submit", (event) => {
  const form = event.target;
  const busyLabel = form.dataset.busy;
  // A project's list action can download a file, after which the page stays open.
  const leavesPage = form.matches(":is(.wh, .app-webhooks_app) form[method=post]:not(#changelist-form, [target])");
  if (event.defaultPrevented || !(busyLabel || leavesPage)) return;
  if (form.whSubmission === event) return; // The page has loaded this script twice.
  if (form.whSubmission) return event.preventDefault();
  const button = form.querySelector("button");
  const label = button?.textContent;
  const waiting = new AbortController();
  const options = { once: true, signal: waiting.signal };

  const release = () => {
    waiting.abort();
    clearTimeout(timer);
    form.whSubmission = null;
    form.ariaBusy = null;
    if (busyLabel) button.textContent = label;
  };
  const showStopped = (isStopped) => form.querySelector("[data-stopped]")?.toggleAttribute("hidden", !isStopped);
  const handleStop = () => {
    release();
    showStopped(true);
  };

  form.whSubmission = event; // A site's own scripts can set aria-busy too.
  form.ariaBusy = "true";
  if (busyLabel) button.textContent = busyLabel;
  showStopped(false);
  addEventListener("pagehide", release, options); // The Back button can restore the page as it is now.
  window.navigation?.addEventListener?.("navigate", ({ signal }) => signal.addEventListener("abort", handleStop, options), options);
  // Without the Navigation API, a stopped request cannot be detected.
  const timer = setTimeout(release, busyLabel ? 70000 : 10000);
});

// Some sites disable the pressed button to prevent a second click. The browser then omits the button's value,
// without which "Check" would add the endpoint and a recovery could not be confirmed.
document.addEventListener("submit", ({ target: form, submitter }) => {
  if (!submitter?.name || !form.closest(".wh")) return;
  const { name, value } = submitter;
  const restoreValue = ({ formData }) => {
    if (!formData.getAll(name).includes(value)) formData.append(name, value);
  };
  form.addEventListener("formdata", restoreValue);
  setTimeout(() => form.removeEventListener("formdata", restoreValue));
}, { capture: true });
