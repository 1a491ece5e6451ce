// Shows that a test or a resend is waiting for the receiver, which can take a minute, and ignores a second click.
document.addEventListener("submit", (event) => {
  const form = event.target, button = form.querySelector("button");
  if (!form.dataset.busy) return;
  if (form.ariaBusy) return event.preventDefault();
  const label = button.textContent;
  const reset = () => {
    form.ariaBusy = null;
    button.textContent = label;
  };
  form.ariaBusy = "true";
  button.textContent = form.dataset.busy;
  addEventListener("pageshow", reset, { once: true }); // The user has come back with the Back button.
  setTimeout(reset, 70000); // The user has stopped the request.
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
