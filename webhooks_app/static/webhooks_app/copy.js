// Copies the code block that contains or precedes a button. If the browser refuses, selects the text instead.
{
  const CONFIRMATION_MS = 3000;

  // A request's body is indented or truncated for display, so `data-exact` holds its bytes in base64.
  const readText = (block) => {
    if (!block.dataset.exact) return block.textContent;
    const bytes = Uint8Array.from(atob(block.dataset.exact), (character) => character.charCodeAt(0));
    return new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  };

  const copy = async (block) => {
    const text = readText(block);
    try {
      await navigator.clipboard.writeText(text);
      return true;
    } catch {
      // The Clipboard API requires HTTPS, and in a frame it requires the embedding page's permission.
      const setText = (event) => {
        event.clipboardData.setData("text/plain", text);
        event.preventDefault();
      };
      getSelection().selectAllChildren(block);
      document.addEventListener("copy", setText);
      const isCopied = document.execCommand("copy");
      document.removeEventListener("copy", setText);
      if (!isCopied && block.dataset.exact) {
        block.textContent = text;
        getSelection().selectAllChildren(block);
      }
      return isCopied;
    }
  };

  const enableButtons = () => {
    for (const button of document.querySelectorAll(".wh-copy[hidden]")) {
      const label = button.textContent;
      let timer;
      button.hidden = false;
      button.ariaLive = "polite";
      button.addEventListener("click", async () => {
        const block = button.closest(".wh-code")?.querySelector("pre") ?? button.parentElement.previousElementSibling;
        const { done = "Copied", failed = "Not copied. Copy the selected text." } = button.dataset;
        const isCopied = await copy(block);
        button.textContent = isCopied ? done : failed;
        clearTimeout(timer);
        if (isCopied) timer = setTimeout(() => { button.textContent = label; }, CONFIRMATION_MS);
      });
    }
  };

  enableButtons();
  // Pages that update themselves add buttons later.
  new MutationObserver(enableButtons).observe(document.body, { childList: true, subtree: true });
}
