// With DEBUG = True, lists on the page what the portal's content security policy has blocked, and the setting
// that allows it. The text is for developers, so it is not translated.
{
  const KEYWORDS = { inline: "'unsafe-inline'", eval: "'unsafe-eval'", "wasm-eval": "'wasm-unsafe-eval'", data: "data:", blob: "blob:" };
  const missing = {};
  const hint = document.createElement("p");
  hint.id = "wh-policy-hint";
  hint.lang = "en";
  hint.dir = "ltr";
  // The policy does not apply to styles that a script sets.
  Object.assign(hint.style, { margin: "0 0 16px", padding: "12px 16px", border: "2px solid #855000", background: "#fff4d6", color: "#1d2129", font: "14px/1.5 sans-serif", overflowWrap: "anywhere" });

  const show = () => {
    if (!Object.keys(missing).length || document.readyState === "loading") return;
    hint.textContent = "The portal's content security policy blocked parts of this page. To allow them, add these sources to "
      + `WEBHOOKS["PORTAL_CSP"]: ${JSON.stringify(missing).replaceAll('"CSP.NONCE"', "CSP.NONCE")}. You see this message because DEBUG is True.`;
    (document.querySelector(".wh-content") ?? document.body).prepend(hint);
  };

  document.addEventListener("securitypolicyviolation", ({ disposition, effectiveDirective, blockedURI, target }) => {
    if (disposition !== "enforce") return; // The project's own report-only policy blocks nothing.
    const directive = effectiveDirective.replace(/-(elem|attr)$/, "");
    const source = target.nonce ? "CSP.NONCE" : KEYWORDS[blockedURI] ?? (URL.canParse(blockedURI) ? new URL(blockedURI).origin : blockedURI);
    missing[directive] = [...new Set([...(missing[directive] ?? []), source])];
    show();
  });
  document.addEventListener("DOMContentLoaded", show);
}
