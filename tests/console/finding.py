"""Checks that a console shows a finding, and keeps its picture: finding.py HOST:PORT FAILURE WORDS…"""

import os
import sys

from playwright.sync_api import expect, sync_playwright

if __name__ == "__main__":
    addr, failure, *words = sys.argv[1:]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--disable-gpu"])
        page = browser.new_page(viewport={"width": 1280, "height": 900})
        page.goto(f"http://{addr}/")
        findings = page.locator(".findings li")
        for word in words:
            findings = findings.filter(has_text=word)
        expect(findings.first).to_be_visible(timeout=20_000)
        name = failure.replace(" ", "-")
        page.screenshot(path=f"{os.environ['QUORING_SCREENSHOTS']}/finding-{name}.png", full_page=True)
