// Copies the code block that contains or precedes a button. The Clipboard API requires a secure
// context, so the buttons stay hidden on other pages.
for (const button of navigator.clipboard ? document.querySelectorAll(".wh-copy") : []) {
  button.hidden = false;
  button.addEventListener("click", async () => {
    const block = button.closest(".wh-code")?.querySelector("pre") ?? button.parentElement.previousElementSibling;
    await navigator.clipboard.writeText(block.textContent);
    button.textContent = button.dataset.done ?? "Copied";
  });
}
