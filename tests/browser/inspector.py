"""Layout and accessibility checks at desktop and phone widths, in light and dark mode."""

from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import ConsoleMessage, Frame, Page, Request

ROOT = Path(__file__).parents[2]
AXE = ROOT / "tests" / "node" / "node_modules" / "axe-core" / "axe.min.js"
# Git ignores this directory.
PICTURES = ROOT / "data" / "browser"
WIDTHS = (1280, 390)
DOCS_HEIGHT_PX = 540
# The axe rules for each color scheme. Only color rules need to run again in dark mode.
SCHEMES = {
    "light": {"type": "tag", "values": ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa"]},
    "dark": {"type": "rule", "values": ["color-contrast", "link-in-text-block"]},
}
# Known violations in Django's own markup, as (rule, selector). Do not add this app's markup here.
DJANGO_VIOLATIONS = {
    # Breadcrumb links are white next to light blue text and are not underlined.
    ("link-in-text-block", ".breadcrumbs"),
    # The "1 total" link next to the search box is not underlined either.
    ("link-in-text-block", "#changelist-search"),
}

MEASURE_OVERFLOW = "document.documentElement.scrollWidth - document.documentElement.clientWidth"
# Cancel color transitions instead of waiting for them, because some animations never finish.
CANCEL_ANIMATIONS = "document.getAnimations().forEach(each => each.cancel())"
# Measures Cumulative Layout Shift in the portal. The admin is exempt because Django's own elements shift.
# Later shifts are ignored, because the browser attributes a shift to a click for only 500 ms.
MEASURE_LAYOUT_SHIFT = """() => new Promise(done => {
  let sum = 0;
  const moved = [];
  const end = performance.getEntriesByType("navigation")[0].loadEventStart + 500;
  const isDuringLoading = shift => !shift.hadRecentInput && shift.startTime < end;
  new PerformanceObserver(list => list.getEntries().filter(isDuringLoading).forEach(shift => {
    sum += shift.value;
    moved.push(...shift.sources.map(({node}) => node?.outerHTML?.slice(0, 80) ?? node?.textContent));
  }))
    .observe({type: "layout-shift", buffered: true});
  setTimeout(() => done([document.body.matches(".wh-portal") ? sum : 0, moved]), 50);
})"""
MAX_LAYOUT_SHIFT = 0.01
RUN_AXE = """async ([rules, others]) => {
  const options = {runOnly: rules, resultTypes: ["violations"], elementRef: true, preload: false};
  options.iframes = false;  // The inspector checks each frame separately.
  const found = await axe.run(document, options);
  return found.violations.flatMap(rule => rule.nodes
    .filter(node => !others.some(([id, place]) => id === rule.id && node.element.closest(place)))
    .map(node => `${rule.id} at ${node.target.join(" ")}: ${node.failureSummary}`));
}"""


def find_violations(frame: Frame, scheme: str) -> list[str]:
    """Return the frame's accessibility violations, if axe-core is installed."""
    if not AXE.exists():
        return []
    if not frame.evaluate("'axe' in window"):
        frame.evaluate(AXE.read_text())
    return frame.evaluate(RUN_AXE, [SCHEMES[scheme], list(DJANGO_VIOLATIONS)])


class Inspector:
    """Checks the pages in one browser tab and collects their problems."""

    def __init__(self, page: Page, home: str, *other_origins: str) -> None:
        self.page = page
        self._home = home
        self._origins = (home, *other_origins)
        self.problems: list[str] = []
        page.on("console", self._on_console)
        page.on("pageerror", lambda error: self._record(f"an error: {error}"))
        page.on("request", self._on_request)
        PICTURES.mkdir(parents=True, exist_ok=True)

    def check(self, name: str) -> None:
        """Check and screenshot the current page at every width and in every color scheme."""
        for frame in self.page.frames:
            frame.wait_for_load_state()
        shift, moved = self.page.evaluate(MEASURE_LAYOUT_SHIFT)
        if shift > MAX_LAYOUT_SHIFT:
            self._record(f"layout shift during loading: {shift:.3f}, by {moved}")
        for width in WIDTHS:
            self.page.set_viewport_size({"width": width, "height": 900})
            for scheme in SCHEMES:
                self.page.emulate_media(color_scheme=scheme)
                for problem in self._find_problems(scheme):
                    self._record(f"{width} px, {scheme}: {problem}")
                # A full-page screenshot leaves a cross-site frame blank.
                picture = self.page.screenshot(full_page=len(self.page.frames) == 1)
                (PICTURES / f"{name}_{width}_{scheme}.png").write_bytes(picture)
        self.page.set_viewport_size({"width": WIDTHS[0], "height": 900})
        self.page.emulate_media(color_scheme="light")

    def save_docs_screenshot(self, name: str, height: int = DOCS_HEIGHT_PX) -> None:
        """Screenshot the top of the main content for the documentation."""
        self.page.evaluate(CANCEL_ANIMATIONS)
        box = self.page.get_by_role("main").bounding_box()
        assert box is not None
        picture = self.page.screenshot(clip={**box, "height": min(box["height"], height)})
        (PICTURES / f"howto-{name}.png").write_bytes(picture)

    def _find_problems(self, scheme: str) -> Iterator[str]:
        for frame in self.page.frames:
            frame.evaluate(CANCEL_ANIMATIONS)
            if overflow := frame.evaluate(MEASURE_OVERFLOW):
                yield f"scrolls sideways by {overflow} px"
            yield from find_violations(frame, scheme)

    def _on_console(self, message: ConsoleMessage) -> None:
        if not message.location["url"].endswith("/favicon.ico"):  # The favicon is the project's concern.
            self._record(f"console message: {message.text}")

    def _on_request(self, request: Request) -> None:
        if not request.url.removeprefix("blob:").startswith(self._origins):
            self._record(f"request to another host: {request.url}")

    def _record(self, problem: str) -> None:
        self.problems.append(f"{self.page.url.removeprefix(self._home)}: {problem}")
