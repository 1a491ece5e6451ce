// With DEBUG = True, lists on the page what the portal's content security policy has blocked, and the setting
// that allows it. The text is for developers, so it is not translated.
{
  const KEYWORDS = { inline: "'unsafe-inline'", eval: "'unsafe-eval'", "wasm-eval": "'wasm-unsafe-eval'", data: "data:", blob: "blob:" };
  const HASH_ADVICE = "A hash allows one exact script, and the browser's console also shows it. If a script changes between "
    + "requests, give it a nonce or, as a last resort, replace all hashes with 'unsafe-inline'. ";
  const UNKNOWN_HASH = "'sha256-…'";
  const missing = {};
  const hint = document.createElement("p");
  hint.id = "wh-policy-hint";
  hint.lang = "en";
  hint.dir = "ltr";
  // The policy does not apply to styles that a script sets.
  Object.assign(hint.style, { margin: "0 0 16px", padding: "12px 16px", border: "2px solid #855000", background: "#fff4d6", color: "#1d2129", font: "14px/1.5 sans-serif", overflowWrap: "anywhere" });

  const show = () => {
    if (!Object.keys(missing).length || document.readyState === "loading") return;
    const hasHash = missing["script-src"]?.some((source) => source.startsWith("'sha256-"));
    hint.textContent = "The portal's content security policy blocked parts of this page. To allow them, add these sources to "
      + `WEBHOOKS["PORTAL_CSP"]: ${JSON.stringify(missing).replaceAll('"CSP.NONCE"', "CSP.NONCE")}. `
      + `${hasHash ? HASH_ADVICE : ""}You see this message because DEBUG is True.`;
    (document.querySelector(".wh-content") ?? document.body).prepend(hint);
  };

  const computeHash = async (code) => {
    if (!crypto.subtle) return UNKNOWN_HASH; // It requires HTTPS or localhost.
    const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(code));
    return `'sha256-${btoa(String.fromCharCode(...new Uint8Array(digest)))}'`;
  };

  const suggestSources = async (directive, blockedURI, target) => {
    if (target.nonce) return ["CSP.NONCE"];
    if (directive !== "script-src" || blockedURI !== "inline") {
      return [KEYWORDS[blockedURI] ?? (URL.canParse(blockedURI) ? new URL(blockedURI).origin : blockedURI)];
    }
    if (target.localName === "script") return [await computeHash(target.textContent)];
    const handlers = [...(target.attributes ?? [])].filter(({ name }) => name.startsWith("on"));
    const hashes = await Promise.all(handlers.map(({ value }) => computeHash(value)));
    return ["'unsafe-hashes'", ...(hashes.length ? hashes : [UNKNOWN_HASH])];
  };

  document.addEventListener("securitypolicyviolation", async ({ disposition, effectiveDirective, blockedURI, target }) => {
    if (disposition !== "enforce") return; // The project's own report-only policy blocks nothing.
    const directive = effectiveDirective.replace(/-(elem|attr)$/, "");
    const sources = await suggestSources(directive, blockedURI, target);
    missing[directive] = [...new Set([...(missing[directive] ?? []), ...sources])];
    show();
  });
  document.addEventListener("DOMContentLoaded", show);
}
