"""Power and false winners of tuned studies on the stored landscapes; ``looks.py`` prints all figures.

The goals are 5 % of false winners and 75 % of the gaps of 10 % found. It takes 90 studies to measure them to 3 points,
so the limits of these few studies have more room.
"""

import pytest

from raysim._jobs.study.difference_estimates import NO_HEADROOM
from tests.system.verdicts import looks

pytestmark = pytest.mark.slow


def test_true_gaps_are_found_and_equal_optima_have_no_winner():
    summary = looks.summarise(looks.tune_task("cifar2", 4))
    assert summary["found"][looks.POINT] >= 40
    assert summary["false"] <= 17
    assert max(summary["runs"].values()) <= 280


def test_short_searches_have_few_false_winners_but_many_without_their_headroom():
    studies = looks.tune_task("digits", 5, trials=6)
    assert looks.summarise(studies)["false"] <= 10
    bare = [[[look._replace(headroom=NO_HEADROOM)] for [look] in study] for study in studies]
    assert looks.summarise(bare)["false"] > 30
