// In a site's layout, gives each part of the portal the color scheme of the background behind it.
// Many sites have a dark mode without declaring `color-scheme`, and a stylesheet cannot read a background.
(() => {
  const PARTS = "body:not(.wh) :is(.wh-navigation, .wh-content)";
  const MIDPOINT = 128;
  // Above this luminance, dark text has more contrast than light text.
  const LIGHT_LUMINANCE = 0.19;
  // Light sites also use gray text, up to about #999.
  const LIGHT_TEXT_LUMINANCE = 0.35;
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

  function getLuminance(color) {
    const [red, green, blue] = Array.from(color, (channel) => (channel / 255) ** 2.2);
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  }

  const isLight = (color) => getLuminance(color) >= LIGHT_LUMINANCE;

  // If a theme sets only the text color or only the background, the other one must contrast with it.
  function findThemeScheme(part) {
    const style = getComputedStyle(part);
    const isFixed = (name) => !style.getPropertyValue(name).includes("light-dark(");
    const hasFixedText = isFixed("--wh-fg");
    if (hasFixedText === isFixed("--wh-bg")) return "";
    const color = parseColor(hasFixedText ? style.color : style.getPropertyValue("--wh-bg"));
    if (!color || color[3] < MIDPOINT) return "";
    return isLight(color) === hasFixedText ? "dark" : "light";
  }

  // Returns "light", "dark", or "" to keep the scheme that the page declares.
  function findScheme(part) {
    const text = parseColor(getComputedStyle(part.parentElement).color);
    if (!text) return "";
    const hasLightText = getLuminance(text) >= LIGHT_TEXT_LUMINANCE;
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
    if (hasLightText) return "dark";
    return isLight(text) ? "" : "light";
  }

  function update() {
    isScheduled = false;
    for (const part of document.querySelectorAll(PARTS)) {
      const scheme = findThemeScheme(part) || findScheme(part);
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
