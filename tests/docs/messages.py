"""docs/messages.md: the bits, accuracies and epsilons that it prints."""

import itertools
import re
from dataclasses import replace

import pytest

from tests.docs.samples import learns, page_text, with_fragments

MARKS = [pytest.mark.filterwarnings("ignore:With weights by examples")]


def check(page, folder):
    plain = page["plain"].totals
    assert plain["bits_up"] == 400 * 4810 * 32 == 61_568_000
    assert page["sparse"].totals["bits_up"] == 400 * 48 * (32 + 13) == 864_000
    _, _, downlink = map(learns, with_fragments("messages", page["sim"]))
    assert downlink.totals["bits_down"] == 100 * 4810 * (32 + 19 * 9) > plain["bits_down"]

    for name in ("loco", "denser", "demo"):
        learns(page[name].replaced(rounds=5))

    attacked, defended = page["accuracies"]
    assert attacked < 0.6
    assert defended == pytest.approx(0.9, abs=0.05)

    last = page["spent"].iloc[-1]
    assert last["round"] == 20
    assert 3.99 < last["epsilon"] <= 4
    assert last["noise_multiplier"] == pytest.approx(1.03, abs=0.005)
    check_table_of_epsilons(page["private"], page["mechanism"])


def check_table_of_epsilons(private, mechanism):
    rows = re.findall(r"^\| `(\w+)` \| ([\d.]+) \| ([\d.]+) \|$", page_text("messages"), re.M)
    assert len(rows) == 2
    for (neighbours, *printed), (column, weighting) in itertools.product(
        rows, enumerate(("uniform", "examples"))
    ):
        noisy = replace(mechanism, epsilon=None, noise_multiplier=1, neighbours=neighbours)
        result = private.replaced({"rule.weighting": weighting, "local.steps": 1}, uplink=[noisy]).run(None)
        assert f"{result.metrics['epsilon'].iloc[-1]:.1f}" == printed[column]
