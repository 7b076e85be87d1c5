"""Reads tables and downloads from the page."""

import contextlib
from pathlib import Path


def cells(page, name):
    """The texts of a run's line."""
    return (
        page.locator(".runs tbody tr", has=page.get_by_role("link", name=name, exact=True))
        .locator("td")
        .all_inner_texts()
    )


def heads(page):
    return [text.strip(" ↑↓") for text in page.locator(".runs thead th").all_inner_texts()]


def saved(page, kind):
    """What the first chart's button saves."""
    from playwright.sync_api import TimeoutError as NoDownload

    for _ in range(3):  # on a busy machine, a click just after a change of the axis has been lost
        with contextlib.suppress(NoDownload):
            with page.expect_download(timeout=30_000) as download:
                page.get_by_role("button", name=kind, exact=True).first.click()
            return Path(download.value.path()).read_text(encoding="utf-8")
    raise AssertionError(f"The button {kind} saves nothing.")
