"""The page with many runs, and while many begin at once; times are measured by ``python -m tests.tools.web.load``."""

import pytest

from tests.tools.web import load
from tests.tools.web.made_runs import many

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

CROWDED = 4  # how much longer things may take where other tests run beside this one


@pytest.mark.sample(1, of="the page under load")
def test_the_page_stays_responsive_with_500_runs(tmp_path, browser):
    many(tmp_path, 500, metrics=3)
    found = load.browsed(browser, tmp_path, 500)
    patience = CROWDED * found["slowness"]
    assert found["first line, s"] < 1.0 * patience
    assert found["longest task while runs are read, ms"] < 200 * patience
    assert found["longest task, ms"] < 200 * patience
    assert found["largest answer, bytes"] < 1_000_000
    assert 10 * 2 * 8 <= found["ten new rounds, bytes"] < 5000


@pytest.mark.sample(1, of="the page under load")
def test_the_page_answers_while_runs_are_training(tmp_path):
    took, statuses = load.asked_while_running(tmp_path, runs=2)
    assert statuses == ["finished"] * 2
    assert took[len(took) * 95 // 100] < 0.2 * CROWDED
