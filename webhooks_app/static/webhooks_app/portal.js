// <webhook-portal src="…"> embeds the portal in an iframe that resizes to fit its content.
// Attributes: label, lang, page, theme (light, dark or auto), accent, on-accent, bg, fg, link, radius, font.
// The element fires "ended" once when the session ends. Set src to a new portal link to continue on the same page.
// It fires "blocked" once if the browser rejects the session's cookie. Open a new link in its own tab instead.
// docs/howto/portal-embed.md describes the frame's states.
const NAMES = ["theme", "accent", "on-accent", "bg", "fg", "link", "radius", "font"];
// The space to show above and below the place that the portal asks to reveal, in pixels.
const SPACE_ABOVE = 48;
const SPACE_BELOW = 480;
// A link carries two encoded addresses, and servers limit the length of a URL.
const MAX_ADDRESS_LENGTH = 1000;

// Scrolls the embedding page as little as possible, so that the frame is visible from `top` on. Scrolling a
// marker into view also works inside scrolling containers, and respects scroll-padding for sticky headers.
function reveal(frame, top) {
  const start = Math.max(0, top - SPACE_ABOVE);
  const height = Math.min(SPACE_BELOW, innerHeight * 0.6, frame.offsetHeight - start);
  const marker = document.createElement("div");
  Object.assign(marker.style, { position: "relative", top: `${start}px`, height: `${height}px`, marginBottom: `${-height}px` });
  frame.before(marker);
  marker.scrollIntoView({ block: "nearest", behavior: "instant" });
  marker.remove();
}

// Returns the color scheme of the page around the element: "light", "dark", or "auto" if it supports both.
function getPageTheme(element) {
  const own = getComputedStyle(element).colorScheme;
  const schemes = own === "normal" ? document.querySelector("meta[name=color-scheme]")?.content ?? "" : own;
  if (!schemes.includes("dark")) return "light";
  return schemes.includes("light") ? "auto" : "dark";
}

// The frame's own color-scheme also reaches a copy of base.html that loads framed.js after the first paint.
function getColorScheme({ theme, pageTheme }) {
  const scheme = theme || pageTheme;
  return ["light", "dark"].includes(scheme) ? scheme : "light dark";
}

customElements.define("webhook-portal", class extends HTMLElement {
  static observedAttributes = ["src", ...NAMES];

  // "starting", "active", "ended" or "no-cookie". The state belongs to the link, so it survives detaching.
  #state = "starting";
  #frame = null;
  #isFirstPage = true;
  // The frame's last two addresses, newest first. The newest can be the target of a button instead of a page.
  #addresses = [];
  // The page that the embedding site has asked for.
  #startPage = null;
  // The parameter of the link's cookie test, which names the account that the test must find.
  #cookieTest = null;

  attributeChangedCallback(name, oldValue, value) {
    if (value === oldValue) return;
    if (name !== "src") {
      this.#sendAppearance();
      return;
    }
    // A link that replaces an active session is not a renewal.
    if (this.#state === "active") this.#addresses = [];
    this.#state = "starting";
    this.#cookieTest = null;
    this.#close();
    this.#openSoon();
  }

  connectedCallback() {
    addEventListener("message", this.#handleMessage);
    this.#openSoon();
  }

  disconnectedCallback() {
    removeEventListener("message", this.#handleMessage);
    this.#close();
  }

  // A link is lost if its frame is removed before the cookie arrives. Wait until the running script has
  // finished, because it may still move the element.
  #openSoon() {
    queueMicrotask(() => {
      if (this.isConnected && !this.#frame && this.getAttribute("src")) this.#open();
    });
  }

  #open() {
    const url = new URL(this.getAttribute("src"), location.href);
    url.searchParams.set("framed", "1");
    if (this.lang) url.searchParams.set("lang", this.lang);
    if (this.getAttribute("page")) url.searchParams.set("next", this.getAttribute("page"));
    if (url.searchParams.get("next") !== this.#startPage) this.#addresses = [];
    this.#startPage = url.searchParams.get("next");
    for (const address of this.#addresses) url.searchParams.append("resume", address);
    if (this.#state === "no-cookie") url.searchParams.set("cookie_test", this.#cookieTest ?? "1");
    const frame = document.createElement("iframe");
    const appearance = this.#getAppearance();
    frame.src = url;
    // Every page can read the frame's name before it is painted. A message would arrive too late.
    frame.name = JSON.stringify({ webhookPortalLook: appearance });
    frame.allow = "clipboard-write";
    frame.title = this.getAttribute("label") ?? "Webhooks";
    Object.assign(frame.style, { display: "block", width: "100%", minHeight: "20rem", border: "0" });
    frame.style.colorScheme = getColorScheme(appearance);
    this.#frame = frame;
    this.#isFirstPage = true;
    this.replaceChildren(frame);
  }

  #close() {
    this.#frame?.remove();
    this.#frame = null;
  }

  #getAppearance() {
    const attributes = Object.fromEntries(NAMES.map((name) => [name, this.getAttribute(name)]));
    return { ...attributes, pageTheme: getPageTheme(this) };
  }

  #sendAppearance() {
    if (!this.#frame) return;
    const appearance = this.#getAppearance();
    this.#frame.style.colorScheme = getColorScheme(appearance);
    // The values are not secret, and a frame that is still loading does not have the portal's origin yet.
    this.#frame.contentWindow?.postMessage({ webhookPortalLook: appearance }, "*");
  }

  #remember(address) {
    const [path] = address.split("?");
    if (path === new URL(this.#frame.src).pathname) {
      this.#cookieTest = new URL(address, this.#frame.src).searchParams.get("cookie_test");
      return;
    }
    const latest = encodeURIComponent(address).length > MAX_ADDRESS_LENGTH ? path : address;
    this.#addresses = [...new Set([latest, ...this.#addresses])].slice(0, 2);
  }

  #setState(reported) {
    // A new link can replace a cookie that was deleted, but not one that the browser rejects.
    const wasDeleted = reported === "no-cookie" && ["active", "ended"].includes(this.#state);
    const previous = this.#state;
    this.#state = wasDeleted ? "ended" : reported;
    if (this.#state === previous) return;
    if (this.#state === "ended") this.dispatchEvent(new Event("ended"));
    else if (this.#state === "no-cookie") this.dispatchEvent(new Event("blocked"));
  }

  #handleMessage = ({ source, origin, data }) => {
    const frame = this.#frame;
    if (!frame || source !== frame.contentWindow || origin !== new URL(frame.src).origin) return;
    if (typeof data?.webhookPortalAddress === "string") this.#remember(data.webhookPortalAddress);
    if (data?.webhookPortalEnded) this.#setState("ended");
    if (data?.webhookPortalState) this.#setState(data.webhookPortalState);
    if (!(data?.webhookPortal > 0)) return;
    frame.style.height = `${Math.ceil(data.webhookPortal)}px`;
    if (data.webhookPortalTop >= 0) {
      // The first page loads without an action of the user, so it moves the page only to an anchor.
      if (!this.#isFirstPage || data.webhookPortalTop > 0) reveal(frame, data.webhookPortalTop);
      this.#isFirstPage = false;
    }
    this.#sendAppearance();
  };
});
