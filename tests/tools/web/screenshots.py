"""Renews the manual's screenshot of a study's page, in about two minutes: python -m tests.tools.web.screenshots"""

import os
import tempfile
from pathlib import Path

import raysim as rs
from raysim._tools.web.page_server import Server
from tests.tools.web.browser import Watched, opened_browser

ROOT = Path(__file__).parents[3]
VIEWS = {"docs/figures/page_study.png": "#job=three_rules"}
STUDY = """
data: Digits
partition: {name: Dirichlet, clients: 20, alpha: 0.1}
model: Linear
local: {optimizer: {name: SGD, lr: 0.3}, steps: 10, batch_size: 16}
rounds: 10
study:
  variants:
    FedAvg: {}
    FedProx: {rule: {name: FedProx, mu: 0.1}}
    SCAFFOLD: {rule: Scaffold}
  conditions:
    heterogeneity: {α = 0.1: {partition.alpha: 0.1}, α = 1: {partition.alpha: 1.0}}
  tune: true
  seeds: 5
  plot: {metric: loss, against: round}
"""


def main(folder: Path) -> None:
    rs.Study.from_yaml(STUDY, name="three_rules").run(folder / "three_rules")
    server = Server(folder, port=0)
    try:
        with opened_browser() as browser:
            for name, view in VIEWS.items():
                watched = Watched(
                    browser, server.url, (1280, 1600), color_scheme="light", device_scale_factor=1
                )
                page = watched.open(view)
                page.locator(".panels canvas").nth(1).wait_for()
                page.get_by_role("status").wait_for(state="detached")
                curves = page.locator(".panels").first.bounding_box()
                top = {"x": 0, "y": 0, "width": 1280, "height": curves["y"] + curves["height"] + 12}
                page.screenshot(path=ROOT / name, clip=top)
                watched.close()
    finally:
        server.close()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        os.chdir(temporary)  # the page shows its folder as it was given
        main(Path("runs"))
