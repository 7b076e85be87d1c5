"""docs/time.md: the simulated times that it prints, the costs of selections and hierarchies, and its devices run."""

import re

import pytest

from raysim._experiment import config
from tests.system.docs import blocks, whole_text
from tests.system.docs.samples import learns, page_text

MODEL = 32 * 4810


def prepare(folder):
    phones = [f"phone {i}" for i in range(100)]
    (folder / "links.csv").write_text("\n".join(["phone,up_mbps", *(f"{phone},2" for phone in phones)]))
    (folder / "sessions.csv").write_text(
        "\n".join(["phone,start,end", *(f"{phone},0,5400" for phone in phones)])
    )


def seconds(result):
    return result.metrics["sim_seconds"].iloc[-1]


def check(page, folder):
    printed = re.findall(r"\| (\d+) \|$", page_text("time"), re.M)
    assert [
        f"{seconds(page[name]):.0f}" for name in ("result", "deadline", "first_of", "equal_time")
    ] == printed
    assert page["first_of"].metrics["late"].iloc[-1] == 6
    assert round(seconds(page["buffered"])) == 40
    assert page["buffered"].totals["client_updates"] == page["result"].totals["client_updates"] == 400

    fastest = page["sim"].replaced({"devices.speed": 1}, rounds=1)
    assert seconds(fastest.run(None)) == pytest.approx(0.1 + 5 * 0.1 + 0.1 + 0.15392)
    brief = fastest.replaced(rounds=2)
    fragments = [block.code for block in blocks(whole_text("time.md"), "yaml")]
    ends = {code: learns(brief.replaced(config.read(code))) for code in fragments if "devices:" in code}
    (measured,) = (end for code, end in ends.items() if "Trace" in code)
    assert seconds(measured) == pytest.approx(2 * (0.1 + 5 * 0.1 + 0.1 + 0.15392 / 2))
    check_selection(page)
    check_hierarchy(page["grouped"])


def check_selection(page):
    totals = page["selected"].totals
    assert totals["client_updates"] == len(page["selected"].cohort()) == 10 * 5
    assert (totals["bits_down"], totals["bits_up"]) == (10 * 10 * MODEL, 10 * (5 * MODEL + 10 * 32))
    assert sorted(page["greedy"].cohort()["client"]) == list(range(100))


def check_hierarchy(result):
    """Clients download one model a round, and groups one a period."""
    last = result.metrics.iloc[-1]
    assert (last.bits_down, last.top_bits_down) == (12 * 20 * MODEL, 3 * 5 * MODEL)
    assert last.accuracy > 0.6
