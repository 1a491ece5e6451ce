// Focuses the errors of a rejected form. In an iframe, also applies the parent's theme, and reports the page's
// address and height, the place that the user must see and the state of the session to the parent.
// The script runs before the first paint, but must also work if a copy of base.html defers it.
(() => {
  const SESSION_CHECK_MS = 15000;
  const VARIABLES = ["accent", "on-accent", "bg", "fg", "link", "radius", "font"];
  const root = document.documentElement;
  const templateTheme = root.dataset.theme;
  const isFramed = window.parent !== window;

  const post = (message) => window.parent.postMessage(message, "*");
  const report = (details) => post({ webhookPortal: document.body.offsetHeight, ...details });

  function findErrors() {
    const page = document.querySelector(".wh-content") ?? document;
    return page.querySelector(".wh-banner[role=alert]") ?? page.querySelector(".wh [aria-invalid=true]");
  }

  function focus(element) {
    if (element.tabIndex < 0) element.tabIndex = -1;
    element.focus({ preventScroll: isFramed });
  }

  // The frame is as high as its content, so only the parent can scroll.
  function reveal(element) {
    report({ webhookPortalTop: element ? element.getBoundingClientRect().top + scrollY : 0 });
    if (element && document.hasFocus()) focus(element);
  }

  // The frame's name keeps the appearance from one page to the next.
  function loadAppearance() {
    try {
      return JSON.parse(window.name).webhookPortalLook ?? {};
    } catch {
      return {};
    }
  }

  function applyAppearance(appearance) {
    for (const name of VARIABLES) {
      root.style.setProperty(`--wh-${name}`, typeof appearance[name] === "string" ? appearance[name] : "");
    }
    const theme = appearance.theme || templateTheme || appearance.pageTheme || "light";
    if (["light", "dark"].includes(theme)) root.dataset.theme = theme;
    else delete root.dataset.theme;
  }

  function getState() {
    if (document.querySelector("[data-ended]")) return "ended";
    return document.querySelector("[data-no-cookie]") ? "no-cookie" : "active";
  }

  // When the session ends, loads the page again, which then says so and reports it. Unsaved input and secrets
  // that are shown only once must stay, so on such pages the user's next request does that.
  function watchSession() {
    let mustStay = Boolean(findErrors() ?? document.querySelector(".wh-code .wh-once")) || location.search === "?done=restored";
    addEventListener("input", ({ target }) => (mustStay ||= target.matches("form[method=post] *")));

    async function check() {
      if (document.hidden) return;
      const options = { headers: { "Webhooks-Refresh": "session" }, redirect: "manual", cache: "no-store" };
      // After a network error, the next check tries again.
      const response = await fetch(location.href, { ...options, signal: AbortSignal.timeout(SESSION_CHECK_MS) }).catch(() => null);
      // Unlike reload(), replace() does not repeat a POST request.
      if (response?.status === 205 && !mustStay) location.replace(location.href.split("#")[0]);
    }

    setInterval(check, SESSION_CHECK_MS);
    document.addEventListener("visibilitychange", check);
    document.addEventListener("wh-stopped", check);
  }

  // The autofocus attribute has no effect in a frame on another origin, or if the URL has a fragment. Elsewhere,
  // the browser applies it before the next animation frame.
  addEventListener("load", () => {
    const errors = findErrors();
    if (errors && isFramed) focus(errors);
    else if (errors) requestAnimationFrame(() => focus(errors));
  });
  if (!isFramed) return;

  applyAppearance(loadAppearance());
  addEventListener("message", ({ source, data }) => {
    const appearance = data?.webhookPortalLook;
    if (source !== window.parent || typeof appearance !== "object" || appearance === null) return;
    applyAppearance(appearance);
    window.name = JSON.stringify({ webhookPortalLook: appearance });
  });
  addEventListener("DOMContentLoaded", () => {
    const state = getState();
    new ResizeObserver(() => report()).observe(document.body);
    const details = state === "ended" ? { webhookPortalEnded: true } : { webhookPortalState: state };
    post({ ...details, webhookPortalAddress: location.pathname + location.search });
    if (state === "active") watchSession();
  });
  addEventListener("load", () => {
    const isReload = performance.getEntriesByType("navigation")[0]?.type === "reload";
    // The session can end while the user reads another part of the parent page.
    const isWanted = getState() === "active" || document.hasFocus();
    if (!isReload && isWanted) reveal(findErrors() ?? document.querySelector(":target"));
  });
  addEventListener("click", ({ target }) => {
    if (target.closest('a[href^="#"]')) setTimeout(() => reveal(document.querySelector(":target")));
  });
})();
