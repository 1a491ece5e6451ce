// Start Redoc on the API reference page.
(() => {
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
  Redoc.init("../openapi.json", options, document.getElementById("reference"), scrollToAnchor);
})();
