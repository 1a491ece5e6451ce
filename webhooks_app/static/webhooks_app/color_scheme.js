// In a site's layout, gives each part of the portal the color scheme of the background behind it.
// Many sites have a dark mode without declaring `color-scheme`, and a stylesheet cannot read a background.
(() => {
  const PARTS = "body:not(.wh) :is(.wh-navigation, .wh-content)";
  const MIDPOINT = 128;
  let canvas;
  let isScheduled = false;

  // Returns the red, green, blue and alpha channels from 0 to 255.
  function parseColor(color) {
    if (color.startsWith("rgb")) {
      const [red, green, blue, alpha = 1] = color.match(/[\d.]+/g).map(Number);
      return [red, green, blue, alpha * 255];
    }
    // A canvas converts other color spaces. Browsers that resist fingerprinting return noise instead of its
    // pixels, which shows in the second, empty pixel.
    canvas ??= new OffscreenCanvas(2, 1).getContext("2d", { willReadFrequently: true });
    canvas.clearRect(0, 0, 1, 1);
    canvas.fillStyle = color;
    canvas.fillRect(0, 0, 1, 1);
    const channels = canvas.getImageData(0, 0, 2, 1).data;
    return channels.slice(4).some((value) => value > 2) ? null : channels.slice(0, 4);
  }

  const isLight = ([red, green, blue]) => 0.299 * red + 0.587 * green + 0.114 * blue >= MIDPOINT;

  // Returns "light", "dark", or "" to keep the scheme that the page declares.
  function findScheme(part) {
    const text = parseColor(getComputedStyle(part.parentElement).color);
    if (!text) return "";
    const hasLightText = isLight(text);
    for (let element = part; element; element = element.parentElement) {
      const style = getComputedStyle(element);
      const background = parseColor(style.backgroundColor);
      if (!background) return "";
      // An image has no computed color, but light text shows that it is dark.
      if (style.backgroundImage !== "none") return hasLightText ? "dark" : "";
      if (background[3] < MIDPOINT) continue;
      if (element === part) return ""; // A theme's background can itself depend on the scheme.
      return isLight(background) ? "light" : "dark";
    }
    // The browser's default background has no computed color either.
    return hasLightText ? "dark" : "light";
  }

  function update() {
    isScheduled = false;
    for (const part of document.querySelectorAll(PARTS)) {
      const scheme = findScheme(part);
      if (part.dataset.whScheme !== scheme) part.dataset.whScheme = scheme;
    }
  }

  function scheduleUpdate() {
    if (!isScheduled) requestAnimationFrame(update);
    isScheduled = true;
  }

  // A site can switch modes with an attribute, a media query, another stylesheet or a checkbox, and fade between them.
  new MutationObserver(scheduleUpdate).observe(document, { attributes: true, childList: true, subtree: true });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", scheduleUpdate);
  for (const type of ["load", "change", "transitionend"]) {
    document.addEventListener(type, scheduleUpdate, { capture: true });
  }
  scheduleUpdate();
})();
