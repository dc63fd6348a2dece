"""A browser with the console of the TLS cluster that runs in the current directory."""

import http.client
import json
import os
import ssl
import subprocess
import time
from pathlib import Path
from urllib.parse import urlencode

from playwright.sync_api import expect

DEADLINE_MS = 60_000
AUTHORITY = "data/tls/ca.pem"
WIDE, NARROW = {"width": 1280, "height": 900}, {"width": 375, "height": 740}


def launch(playwright):
    """Starts a browser that trusts the cluster's authority, as a user's browser would."""
    Path(".pki/nssdb").mkdir(parents=True, exist_ok=True)
    subprocess.run(["certutil", "-d", "sql:.pki/nssdb", "-A", "-t", "C,,", "-n", "ca", "-i", AUTHORITY], check=True)
    return playwright.chromium.launch(
        executable_path="/usr/bin/chromium",
        args=["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
        env={"HOME": os.getcwd(), "PATH": "/usr/bin:/bin"},
    )


class Console:
    def __init__(self, browser, quoring):
        self.browser, self.secret, self.errors = browser, None, []
        self.nodes = json.loads(subprocess.check_output([quoring, "status", "--json"]))["nodes"]
        self.addr = self.nodes[0]["addr"]
        self.page = browser.new_context(viewport=WIDE, reduced_motion="reduce").new_page()
        self.page.set_default_timeout(DEADLINE_MS)
        expect.set_options(timeout=DEADLINE_MS)
        self.page.on("pageerror", lambda error: self.errors.append(error.stack))
        self.page.on("console", self.note)
        self.page.on("requestfailed", lambda request: print(request.failure, request.url))
        self.dialog, self.health, self.value = map(self.page.locator, ["dialog", ".status", "main .value"])

    def note(self, message):
        """Keeps violations of the security policy, and all other errors but failed requests."""
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            self.errors.append(message.text)

    def call(self, method, path, body=None, content_type=None, key=None, status=None, tag=None):
        """Sends a request past the browser, and returns the body: parsed if it is JSON."""
        bearer = self.secret and f"Bearer {self.secret}"
        headers = {"Content-Type": content_type, "Idempotency-Key": key, "Authorization": bearer, "If-Match": tag}
        body = json.dumps(body) if isinstance(body, (dict, list)) else body
        connection = http.client.HTTPSConnection(self.addr, context=ssl.create_default_context(cafile=AUTHORITY))
        connection.request(method, path, body, {name: value for name, value in headers.items() if value})
        response = connection.getresponse()
        content = response.read()
        assert response.status == status if status else response.status < 300, (path, response.status, content)
        return json.loads(content) if response.getheader("Content-Type").endswith("json") else content

    def eventually(self, condition):
        deadline = time.monotonic() + DEADLINE_MS / 1000
        while not condition():
            assert time.monotonic() < deadline, "the condition never held"
            self.page.wait_for_timeout(200)

    def go(self, view, **params):
        self.page.goto(f"https://{self.addr}/#/{view}?{urlencode(params)}")

    def button(self, name):
        return self.page.get_by_role("button", name=name, exact=True)

    def press(self, name):
        """Presses a button by the keyboard."""
        self.button(name).and_(self.page.locator(":enabled:not([aria-disabled])")).press("Enter")

    def finish(self, name):
        self.press(name)
        expect(self.dialog).to_be_hidden()

    def fill(self, label, text):
        self.page.get_by_label(label, exact=True).fill(text)

    def card(self, title):
        return self.page.locator(f'section[aria-label="{title}"]')

    def look(self, name):
        """Checks that the view fits a wide and a narrow screen, dark and light. Keeps pictures on request."""
        folder = os.environ.get("QUORING_SCREENSHOTS")
        for size, width in [(NARROW, "narrow"), (WIDE, "wide")]:
            self.page.set_viewport_size(size)
            colors = set()
            for scheme in ["dark", "light"]:
                self.page.emulate_media(color_scheme=scheme)
                colors.add(self.page.evaluate("getComputedStyle(document.body).color"))
                if folder:
                    self.page.screenshot(path=f"{folder}/{name}-{width}-{scheme}.png", full_page=True)
            assert len(colors) == 2, name
            assert self.page.evaluate("document.documentElement.scrollWidth") <= size["width"], name
