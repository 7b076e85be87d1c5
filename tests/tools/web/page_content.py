"""Reads tables, downloads and traffic from the page."""

import contextlib
from pathlib import Path
from xml.etree import ElementTree

from tests.tools.web.browser import until
from tests.tools.web.made_runs import row

RUNS_READ = """async () => {
  const {runs} = await import("/assets/runs.js");
  return [...runs.values()].filter((run) => run.rows).length;
}"""
ROWS_LOADED = """async ([path, names]) => {
  const {columnsOf} = await import("/assets/curves.js");
  return Math.min(...(columnsOf({path}, names) ?? [[]]).map((column) => column.length));
}"""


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


def drawn(page):
    """Names of the lines that the first chart draws."""
    legend = ElementTree.fromstring(saved(page, "svg")).find("{*}g[@class='legend']")
    return ["".join(entry.itertext()) for entry in legend]


def bytes_of_ten_rounds(watched, live, runs, charts):
    """Add eleven rounds to a run, and count the bytes that the page receives for the last ten.

    Args:
        watched: a page that is filtered to this run.
        live: the run.
        runs: number of runs in the folder.
        charts: the metrics that the page draws.
    """
    page, name = watched.page, live.path.name

    def add(rounds):
        rows = live.digest.rows + rounds
        live.add([row(round, 0.5) for round in range(live.digest.rows, rows)])
        until(page, lambda: page.evaluate(ROWS_LOADED, [name, charts]) == rows)

    until(page, lambda: page.evaluate(RUNS_READ) == runs and watched.names() == [name])
    add(1)  # the page asks for one thing at a time, so nothing older is under way after this
    moved, network = [], watched.context.new_cdp_session(page)
    network.send("Network.enable")
    network.on("Network.dataReceived", lambda event: moved.append(event["dataLength"]))
    add(10)
    return sum(moved)
