// Start Redoc on the API reference page.
(async () => {
  const font = { fontFamily: "system-ui, sans-serif" };
  const options = {
    sanitize: true,
    hideDownloadButton: true,
    hideSchemaPattern: true,
    nativeScrollbars: true,
    theme: {
      colors: {
        primary: { main: "#0b5cad" },
        success: { main: "#17612a" },
        error: { main: "#a32a2a" },
        warning: { main: "#7a4a00" },
        http: { patch: "#8a5300" },
      },
      typography: {
        ...font,
        headings: font,
        code: { color: "#a32a2a", fontFamily: "ui-monospace, monospace", wrap: true },
        links: { textDecoration: "underline" },
      },
    },
  };
  // Redoc only follows its own anchors. Links can also name an error code or an operation ID.
  const anchor = location.hash.slice(1);
  const scrollToAnchor = () =>
    (document.getElementById(anchor) ?? document.getElementById(`operation/${anchor}`))?.scrollIntoView();

  document.documentElement.lang = "en";
  const reference = document.getElementById("reference");
  try {
    const specification = await (await fetch(document.getElementById("document").href)).json();
    specification.info.title = document.title;
    Redoc.init(specification, options, reference, scrollToAnchor);
  } catch {
    reference.textContent = "The OpenAPI document could not be loaded. Reload the page to try again.";
  }
})();
