// Shows the events whose text contains what was typed.
const field = document.querySelector("input[type=search]");
field.parentElement.hidden = false;
field.addEventListener("input", () => {
  const sought = field.value.trim().toLowerCase();
  for (const article of document.querySelectorAll("article")) {
    const hidden = !article.textContent.toLowerCase().includes(sought);
    article.hidden = hidden;
    const link = document.querySelector(`nav a[href="#${article.id}"]`);
    if (link) link.parentElement.hidden = hidden;
  }
});
