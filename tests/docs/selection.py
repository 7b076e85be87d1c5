"""docs/selection.md: the costs that it states, whom its functions choose, and that its study fetches MNIST."""

import shlex
from pathlib import Path

import raysim as rs
from raysim.cli.common import read_study
from tests.docs import commands
from tests.docs.samples import page_text

MODEL = 32 * 650


def check(page, folder):
    totals = page["result"].totals
    assert totals["client_updates"] == len(page["result"].cohort()) == 10 * 5
    assert (totals["bits_down"], totals["bits_up"]) == (10 * 10 * MODEL, 10 * (5 * MODEL + 10 * 32))
    by_name, by_priority, by_performance = (result.cohort()["client"] for result in page["results"])
    assert set(by_name) == {3, 14, 15}
    assert (by_priority < 10).mean() > 0.35
    assert sorted(by_performance) == list(range(50))

    (command,) = commands(page_text("selection"))
    file, *changes = shlex.split(command)[2:]
    variants = read_study(Path(file), changes).variants.values()
    assert {variant.data for variant in variants} == {rs.data.MNIST(download=True)}
