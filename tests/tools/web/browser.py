"""A real browser for tests of the page: Debian's Chromium, driven by Playwright."""

import contextlib
import os
import shutil
import time

import pytest

CHROMIUM = os.environ.get("RAYSIM_TEST_CHROMIUM") or shutil.which("chromium") or shutil.which("google-chrome")
SILENT = (
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
)


@contextlib.contextmanager
def opened_browser():
    """The browser; skips where there is none."""
    if CHROMIUM is None:
        pytest.skip("needs Chromium on PATH, or its file in RAYSIM_TEST_CHROMIUM")
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=list(SILENT))
        yield browser
        browser.close()


def until(page, said, seconds=100):
    """Wait until something holds; the page may have to hear of it first."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.suppress(IndexError):  # a run that is not in the table yet
            if said():
                return
        page.wait_for_timeout(50)
    assert said()


class Watched:
    """A page whose every complaint counts.

    Args:
        browser: to open it in.
        url: of a file, or of the server with its token.
        size: width and height of the window.
        options: of Playwright's context. The pixel ratio is 2 by default, as on most laptops.
    """

    def __init__(self, browser, url, size=(1400, 1000), **options):
        self.url, has_token, _ = url.partition("login#token=")
        self.login, self.complaints = url if has_token else None, []
        options = {"device_scale_factor": 2, **options}
        self.context = browser.new_context(viewport={"width": size[0], "height": size[1]}, **options)
        self.page = self.context.new_page()
        self.page.set_default_timeout(100_000)
        self.page.on("pageerror", lambda error: self.complaints.append(str(error)))
        self.page.on("console", self._console)

    def _console(self, message):
        if message.type in ("error", "warning"):
            self.complaints.append(message.text)

    def open(self, query=""):
        if self.login:
            # The form is sent without a window, so that the page's first load has the view that the test asks for.
            token = self.login.partition("=")[2]
            self.context.request.post(f"{self.url}login", form={"token": token}, max_redirects=0)
        self.page.goto(self.url + query)
        return self.page

    def names(self):
        """Of the runs in the table."""
        return self.page.locator(".runs tbody a").all_inner_texts()

    def close(self):
        self.context.close()
        assert not self.complaints, self.complaints
