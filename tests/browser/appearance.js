// Measures how the portal looks. This takes a fraction of the time of axe-core, which matters in a grid.
window.appearance = (() => {
  const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
  const luminances = new Map();
  const listElements = () => [...document.querySelectorAll(".wh-navigation *, .wh-content :not(svg *)")];
  const describe = (element) => [element.localName, ...element.classList].join(".");

  // Returns the luminance of colors that are painted over each other.
  function getLuminance(colors) {
    const key = colors.join();
    if (!luminances.has(key)) {
      for (const color of colors) {
        canvas.fillStyle = color;
        canvas.fillRect(0, 0, 1, 1);
      }
      const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data]
        .map((value) => value / 255)
        .map((value) => (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4));
      luminances.set(key, 0.2126 * red + 0.7152 * green + 0.0722 * blue);
    }
    return luminances.get(key);
  }

  function listBackgrounds(element) {
    if (element) return [...listBackgrounds(element.parentElement), getComputedStyle(element).backgroundColor];
    return [getComputedStyle(document.documentElement).colorScheme === "dark" ? "#121212" : "#fff"];
  }

  function getContrast(color, element) {
    const backgrounds = listBackgrounds(element);
    const pair = [getLuminance(backgrounds), getLuminance([...backgrounds, color])];
    return (Math.max(...pair) + 0.05) / (Math.min(...pair) + 0.05);
  }

  function hasText(element) {
    const isText = (node) => node.nodeType === Node.TEXT_NODE && node.data.trim();
    return element.matches(".wh-input") || [...element.childNodes].some(isText);
  }

  function measure(element) {
    const style = getComputedStyle(element);
    const { width, height, left, right } = element.getBoundingClientRect();
    return {
      fontSize: parseFloat(style.fontSize),
      width,
      height,
      isOutside: left < -1 || right > document.documentElement.clientWidth + 1,
      markers: element.matches("summary") && [
        style.display === "list-item" && style.listStyleType !== "none",
        getComputedStyle(element, "::before").content !== "none",
        getComputedStyle(element, "::after").content !== "none",
      ].filter(Boolean).length,
    };
  }

  // `expected` has the element's measurements in the portal's own layout.
  function* checkElement(element, expected) {
    const style = getComputedStyle(element);
    const actual = measure(element);
    const hasOutline = (contrast) => parseFloat(style.borderTopWidth) > 0
      && getContrast(style.borderTopColor, element.parentElement) >= contrast;

    if (hasText(element)) {
      if (getContrast(style.color, element) < 4.5) yield "low contrast";
      if (actual.fontSize < expected.fontSize - 0.01) yield "small text";
    }
    if (element.placeholder && getContrast(getComputedStyle(element, "::placeholder").color, element) < 4.5) {
      yield "faint placeholder";
    }
    if (element.matches("button") && element.scrollHeight > element.clientHeight + 1) yield "overflow";
    if (element.matches(".wh-content > div") && actual.width < expected.width / 2) yield "collapsed";
    if (actual.isOutside && !expected.isOutside) yield "overflow";
    if (actual.markers !== expected.markers) yield "wrong fold marker";
    if (element.matches(".wh-input") && !hasOutline(3)) yield "unclear control";
    if (element.matches("select") && style.appearance === "none" && style.backgroundImage === "none") {
      yield "unclear control";
    }
    if (element.matches("[type=checkbox], [type=radio]")) {
      const isDrawn = style.opacity !== "0" && (style.appearance !== "none" || hasOutline(3));
      if (!isDrawn || actual.width < 12 || Math.abs(actual.width - actual.height) > 1) yield "unclear control";
    }
    if (element.matches(".wh-btn:not(.wh-plain)")) {
      const isFilled = getContrast(style.backgroundColor, element.parentElement) >= 1.3;
      if (!isFilled && !hasOutline(1.3)) yield "unclear control";
    }
    if (element.matches(".wh-btn, input.wh-input, select")) {
      const scale = Math.max(1, actual.fontSize / expected.fontSize);
      const canWrap = element.matches(".wh-btn") && style.whiteSpace !== "nowrap";
      if (!canWrap && actual.height > 1.2 * scale * expected.height) yield "stretched control";
    }
  }

  // A transition of an inherited color starts others.
  function finishTransitions() {
    while (document.getAnimations().length) document.getAnimations().forEach((animation) => animation.cancel());
  }

  function readSiteStyles() {
    finishTransitions();
    return [...document.querySelectorAll("body > :is(header, footer), body > :is(header, footer) *")]
      .flatMap((element) => {
        const style = getComputedStyle(element);
        return [...style].map((name) => `${name} of ${describe(element)}=${style.getPropertyValue(name)}`);
      });
  }

  document.querySelectorAll(".wh details").forEach((details) => {
    details.removeAttribute("name");
    details.open = true;
  });

  return {
    measure: () => JSON.stringify(listElements().map(measure)),

    async settle() {
      finishTransitions();
      await new Promise(requestAnimationFrame);
      await new Promise(requestAnimationFrame);
    },

    findProblems(measurements) {
      finishTransitions();
      const expected = JSON.parse(measurements);
      const elements = listElements();
      if (elements.length !== expected.length) throw new Error("The layouts have different content.");
      const problems = elements.flatMap((element, index) => {
        if (!element.checkVisibility() || element.closest(".wh-sr")) return [];
        return [...checkElement(element, expected[index])].map((problem) => `${problem}: ${describe(element)}`);
      });
      const { scrollWidth, clientWidth } = document.documentElement;
      if (scrollWidth > clientWidth) problems.push("overflow: the page");
      return [...new Set(problems)];
    },

    findChangesToSite() {
      const sheets = [...document.styleSheets].filter((sheet) => sheet.href?.includes("/webhooks_app/"));
      sheets.forEach((sheet) => { sheet.disabled = true; });
      const original = readSiteStyles();
      sheets.forEach((sheet) => { sheet.disabled = false; });
      const actual = new Set(readSiteStyles());
      return original.filter((value) => !actual.has(value)).slice(0, 3).map((value) => `changed site: ${value}`);
    },
  };
})();
