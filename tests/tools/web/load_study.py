"""How long the page of a large study takes to open, on a server that has only just started to read the runs.

``python -m tests.tools.web.load_study`` writes a study of 1,500 runs; ``python -m tests.tools.web.load_study
runs/paper`` opens a finished study of yours.
"""

import statistics
import sys
import tempfile
import time
from pathlib import Path

from raysim._tools.web.page_server import Server
from tests.tools.web.browser import Watched, opened_browser
from tests.tools.web.made_jobs import write_study


def seconds_to_open(browser, folder):
    """The time until a new window shows the verdict, the table and the first chart."""
    watched = Watched(browser, "")
    server = Server(folder, port=0)
    try:
        began = time.monotonic()
        page = watched.open(server.url)
        page.wait_for_function("() => document.querySelector('.job canvas')")
        return time.monotonic() - began
    finally:
        watched.close()
        server.close()
        while not server.site.index.looked:  # it would slow down the next measurement
            time.sleep(0.1)


def main(folder):
    with opened_browser() as browser:
        times = [seconds_to_open(browser, folder) for _ in range(3)]
    print(f"The page opens in {statistics.median(times):.2f} s ({min(times):.2f} to {max(times):.2f} s).")


if __name__ == "__main__":
    if len(sys.argv) > 1:
        main(sys.argv[1])
    else:
        with tempfile.TemporaryDirectory() as made:
            write_study(Path(made), methods=tuple("ABCDE"), conditions=tuple("uvwxyz"), seeds=50)
            main(made)
