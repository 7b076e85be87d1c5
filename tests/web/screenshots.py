"""The screenshot in docs/browser.md, of runs that these commands make:

raysim sweep examples/sweep.yaml --folder runs/step-sizes
python -m tests.web.screenshots runs
"""

import sys
from pathlib import Path

from raysim.web.page_server import Server
from tests.web.browser import Watched, opened_browser

ROOT = Path(__file__).parents[2]
VIEWS = {
    "docs/figures/page_sweep.png": (
        "#folder=step-sizes&group=1&charts=accuracy&charts=loss&colour=local.steps"
    ),
}


def main(folder):
    server = Server(folder, port=0)
    try:
        with opened_browser() as browser:
            for name, view in VIEWS.items():
                watched = Watched(browser, server.url, size=(1280, 1040), color_scheme="light")
                watched.open(view).wait_for_timeout(40_000)  # for pictures to be drawn
                watched.page.screenshot(path=ROOT / name, full_page=True)  # so that no chart is cut off
                watched.close()
    finally:
        server.close()


if __name__ == "__main__":
    main(sys.argv[1])
