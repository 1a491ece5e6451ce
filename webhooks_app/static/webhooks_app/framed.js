// In an iframe, reports the page height to the parent and applies the parent's theme.
if (window.parent !== window) {
  const reportHeight = () => window.parent.postMessage({ webhookPortal: document.body.offsetHeight }, "*");
  addEventListener("message", ({ source, data }) => {
    const appearance = data?.webhookPortalLook;
    if (source !== window.parent || typeof appearance !== "object" || appearance === null) return;
    for (const name of ["accent", "on-accent", "bg", "fg", "link", "radius", "font"]) {
      if (typeof appearance[name] === "string") document.documentElement.style.setProperty(`--wh-${name}`, appearance[name]);
    }
    if (["light", "dark"].includes(appearance.theme)) document.documentElement.dataset.theme = appearance.theme;
  });
  new ResizeObserver(reportHeight).observe(document.body);
  if (document.querySelector("[data-ended]")) window.parent.postMessage({ webhookPortalEnded: true }, "*");
}
