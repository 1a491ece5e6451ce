// <webhook-portal src="…"> embeds the portal in an iframe that resizes to fit its content.
// Attributes: label, lang, theme (light or dark), accent, on-accent, bg, fg, link, radius, font.
// The element fires "ended" when the session expires. Set src to a new portal link to continue.
const NAMES = ["theme", "accent", "on-accent", "bg", "fg", "link", "radius", "font"];

customElements.define("webhook-portal", class extends HTMLElement {
  static observedAttributes = ["src"];

  attributeChangedCallback() {
    if (this.isConnected) this.connectedCallback();
  }

  connectedCallback() {
    this.disconnectedCallback();
    const frame = document.createElement("iframe");
    const url = new URL(this.getAttribute("src"), location.href);
    if (this.lang) url.searchParams.set("lang", this.lang);
    frame.src = url;
    frame.title = this.getAttribute("label") ?? "Webhooks";
    Object.assign(frame.style, { display: "block", width: "100%", minHeight: "20rem", border: "0" });
    const portal = new URL(frame.src, location.href).origin;
    this.handleMessage = ({ source, origin, data }) => {
      if (source !== frame.contentWindow || origin !== portal) return;
      if (data?.webhookPortalEnded) this.dispatchEvent(new Event("ended"));
      if (!(data?.webhookPortal > 0)) return;
      frame.style.height = `${Math.ceil(data.webhookPortal)}px`;
      const appearance = Object.fromEntries(NAMES.map((name) => [name, this.getAttribute(name)]));
      frame.contentWindow.postMessage({ webhookPortalLook: appearance }, portal);
    };
    addEventListener("message", this.handleMessage);
    this.replaceChildren(frame);
  }

  disconnectedCallback() {
    removeEventListener("message", this.handleMessage);
  }
});
