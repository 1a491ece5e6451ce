"""Debian's Firefox, driven by Mozilla's Marionette client."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager, suppress

import pytest
from django.contrib.auth.models import User
from django.test import Client
from marionette_driver import By, errors
from marionette_driver.marionette import Marionette

from scripts import packages
from scripts.servers.processes import free_port, is_listening
from tests.browser.inspector import PICTURES
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for

PACKAGE = "firefox-esr"
# Firefox reaches only loopback: it resolves every name there, and its other requests go to a closed port.
OFFLINE = {
    "network.dns.forceResolve": "127.0.0.1",
    "network.trr.mode": 5,
    "network.proxy.type": 1,
    "network.proxy.http": "127.0.0.1",
    "network.proxy.http_port": 1,
    "network.proxy.ssl": "127.0.0.1",
    "network.proxy.ssl_port": 1,
    "network.proxy.failover_direct": False,
    "network.captive-portal-service.enabled": False,
    "network.connectivity-service.enabled": False,
    "datareporting.policy.dataSubmissionEnabled": False,
    "datareporting.healthreport.uploadEnabled": False,
    "toolkit.telemetry.enabled": False,
    "app.normandy.enabled": False,
    "extensions.update.enabled": False,
}


class FirefoxCustomer:
    """A page object for the portal, logged in as a user of the tenant acme."""

    def __init__(self, driver, site):
        self.driver = driver
        self._site = site
        client = Client()
        client.force_login(User.objects.get_or_create(username="jo@acme")[0])
        self.opens("/portal/addresses.json/")  # A cookie belongs to the current page's site.
        driver.add_cookie({"name": "sessionid", "value": client.cookies["sessionid"].value, "path": "/"})

    def opens(self, path):
        self.driver.navigate(self._site + path)

    def evaluate(self, expression):
        return self.driver.execute_script(f"return {expression}")

    def reads(self, *texts):
        def has_texts():
            with suppress(errors.MarionetteException):  # The page may be changing.
                content = self.evaluate("document.readyState === 'complete' ? document.body.innerText : ''")
                return all(text in (content or "") for text in texts)

        wait_for(has_texts, every=0.1)

    def find(self, name):
        """Return the first control whose text starts with `name`."""
        controls = "//main//*[self::button or self::a or self::summary or self::label]"
        return self.driver.find_element(By.XPATH, f"{controls}[starts-with(normalize-space(), '{name}')]")

    def presses(self, name):
        self.find(name).click()

    def double_clicks(self, name, pause_ms):
        button = self.find(name)
        self.driver.execute_script("arguments[0].scrollIntoView()", [button])
        mouse = self.driver.actions.sequence("pointer", "mouse", {"pointerType": "mouse"})
        mouse.click(button).pause(pause_ms).click().perform()

    def types(self, field_id, text):
        self.driver.find_element(By.ID, field_id).send_keys(text)

    def save_screenshot(self, name):
        PICTURES.mkdir(parents=True, exist_ok=True)
        (PICTURES / f"firefox-{name}.png").write_bytes(self.driver.screenshot(format="binary"))


@contextmanager
def open_firefox(profile, site, preferences):
    """Start Firefox with a new profile, and install it first if that is allowed."""
    program = shutil.which(PACKAGE) or (packages.install([PACKAGE]) and shutil.which(PACKAGE))
    if not program:
        pytest.skip(f"not run: Firefox is not installed (package {PACKAGE})")
    port = free_port()
    preferences = {**OFFLINE, "marionette.port": port, **preferences}
    profile.mkdir()
    lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in preferences.items())
    (profile / "user.js").write_text("".join(lines))
    command = [program, "--headless", "--marionette", "--no-remote", "--profile", profile]
    environment = {**os.environ, "HOME": str(profile), "MOZ_DISABLE_NONLOCAL_CONNECTIONS": "1"}
    with subprocess.Popen(command, env=environment) as process:
        try:
            wait_for(lambda: is_listening(port), every=0.1)
            driver = Marionette(host="127.0.0.1", port=port, socket_timeout=TIMEOUT_SECONDS)
            driver.start_session()
            try:
                yield FirefoxCustomer(driver, site)
            finally:
                driver.delete_session()
        finally:
            process.terminate()
