// Filters the event types by the search text.
const field = document.querySelector("input[type=search]");
field.parentElement.hidden = false;
field.addEventListener("input", () => {
  const query = field.value.trim().toLowerCase();
  for (const article of document.querySelectorAll("article")) {
    const hidden = !article.textContent.toLowerCase().includes(query);
    article.hidden = hidden;
    const link = document.querySelector(`nav a[href="#${article.id}"]`);
    if (link) link.parentElement.hidden = hidden;
  }
});
