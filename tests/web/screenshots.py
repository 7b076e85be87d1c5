"""The screenshot in docs/browser.md, of runs that these commands make:

raysim compare paper.yaml      # the study of docs/experiments.md
python -m tests.web.screenshots runs
"""

import sys
from pathlib import Path

from raysim.web.page_server import Server
from tests.web.browser import Watched, opened_browser

ROOT = Path(__file__).parents[2]
VIEWS = {"docs/figures/page_study.png": "#job=paper"}


def main(folder):
    server = Server(folder, port=0)
    try:
        with opened_browser() as browser:
            for name, view in VIEWS.items():
                watched = Watched(browser, server.url, size=(1280, 1600), color_scheme="light")
                page = watched.open(view)
                page.locator(".panels canvas").nth(5).wait_for()
                page.get_by_role("status").wait_for(state="detached")
                curves = page.locator(".panels").first.bounding_box()
                top = {"x": 0, "y": 0, "width": 1280, "height": curves["y"] + curves["height"] + 12}
                page.screenshot(path=ROOT / name, clip=top)
                watched.close()
    finally:
        server.close()


if __name__ == "__main__":
    main(sys.argv[1])
