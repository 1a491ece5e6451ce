// Keeps the elements with an id and the attribute data-live up to date. See pages/live.py for the protocol.
(() => {
  const FIRST_DELAY_MS = 2000, MAX_DELAY_MS = 15000;
  const notice = document.getElementById("wh-live");
  let token = notice.dataset.token, delay = FIRST_DELAY_MS, timer, isBusy = false;

  const getKey = (node) => [node.nodeName, ...["id", "action", "href"].map((name) => node.getAttribute?.(name))].join();

  function removeUntil(node, end) {
    while (node !== end) {
      const following = node.nextSibling;
      node.remove();
      node = following;
    }
  }

  // Changes only what differs, so that the remaining elements keep their focus, input and open state.
  function patch(old, fresh) {
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.data !== fresh.data) old.data = fresh.data;
      return;
    }
    if (old.matches(".wh-copy, [data-select-all]")) return; // Other scripts own these.
    for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
      const value = fresh.getAttribute(name);
      if (["open", "tabindex"].includes(name) || value === old.getAttribute(name)) continue;
      if (value === null) old.removeAttribute(name);
      else old.setAttribute(name, value);
    }
    let next = old.firstChild;
    for (const child of [...fresh.childNodes]) {
      let match = next;
      // Text is matched only in place. Otherwise, white space would make the search skip elements.
      while (match && getKey(match) !== getKey(child)) match = child.nodeType === Node.ELEMENT_NODE && match.nextSibling;
      if (!match) {
        old.insertBefore(child, next);
        continue;
      }
      removeUntil(next, match);
      next = match.nextSibling;
      patch(match, child);
    }
    removeUntil(next, null);
  }

  // An update waits while it could remove or move something that the user has chosen.
  function isInUse(region) {
    const selection = getSelection();
    return (!selection.isCollapsed && selection.containsNode(region, true))
      || region.querySelector("input:checked, .wh-menu[open], [aria-busy]");
  }

  const getRegions = () => [...document.querySelectorAll("[data-live]")];
  const request = (header, value) => fetch(location.href, { headers: { [header]: value }, redirect: "manual", cache: "no-store", signal: AbortSignal.timeout(30000) });

  async function update() {
    let response = await request("Webhooks-Poll", token);
    if (response.status === 205 && !getRegions().some(isInUse)) response = await request("Webhooks-Refresh", "1");
    if ([204, 205, 429].includes(response.status) || response.status >= 500) return;
    const page = new DOMParser().parseFromString(response.ok ? await response.text() : "", "text/html");
    const state = page.getElementById("wh-live")?.dataset;
    if (!state || state.viewer !== notice.dataset.viewer) { // The session has ended, or belongs to another account.
      token = "";
      notice.hidden = false;
      notice.closest(".wh-content > .wh-stack, main.wh-stack")?.prepend(notice);
      document.dispatchEvent(new Event("wh-stopped"));
      return;
    }
    if (getRegions().some(isInUse)) return;
    for (const region of getRegions()) {
      const fresh = page.getElementById(region.id), hadFocus = region.contains(document.activeElement);
      if (fresh) patch(region, fresh);
      if (hadFocus && !region.contains(document.activeElement)) {
        region.tabIndex = -1;
        region.focus({ preventScroll: true });
      }
    }
    token = state.token;
    document.title = page.title;
    document.dispatchEvent(new Event("wh-updated"));
  }

  function schedule(ms) {
    clearTimeout(timer);
    if (!token || document.hidden || isBusy) return;
    timer = setTimeout(async () => {
      isBusy = true;
      await update().catch(() => {}); // After a network error, the next poll tries again.
      isBusy = false;
      schedule(delay = Math.min(delay * 1.1, MAX_DELAY_MS));
    }, ms);
  }

  document.addEventListener("visibilitychange", () => schedule(delay = FIRST_DELAY_MS));
  schedule(delay);
})();
