"""Power and false winners of tuned studies on the stored landscapes; ``looks.py`` prints all figures.

The goals are 5 % of false winners, or 9 % beside divergence, and 75 % of the gaps of 10 % found. The mixture and
CIFAR-10 meet them only within the 3 points to which 90 studies are good, so their limits have that room. The quick form
has more.
"""

import pytest

from raysim._jobs.study.difference_estimates import NO_HEADROOM
from tests.system.verdicts import looks

WHOLE = [pytest.mark.exhaustive, pytest.mark.timeout(3600)]


@pytest.mark.parametrize(
    ("task", "studies", "gap", "found", "false"),
    [
        pytest.param("cifar2", 4, looks.POINT, 40, 17, marks=pytest.mark.slow),
        pytest.param("cifar2", 90, looks.POINT, 60, 8, marks=WHOLE),
        pytest.param("mnist", 90, 10, 75, 5, marks=WHOLE),
        pytest.param("mixture", 90, 10, 72, 8, marks=WHOLE),
        pytest.param("teacher2", 90, 25, 20, 9, marks=WHOLE),
    ],
)
def test_true_gaps_are_found_and_equal_optima_have_no_winner(task, studies, gap, found, false):
    summary = looks.summarise(looks.tune_task(task, studies))
    assert summary["found"][gap] >= found
    assert summary["false"] <= false
    assert max(summary["runs"].values()) <= 280


def test_short_searches_have_few_false_winners_but_many_without_their_headroom():
    studies = looks.tune_task("digits", 5, trials=6)
    assert looks.summarise(studies)["false"] <= 10
    bare = [[[look._replace(headroom=NO_HEADROOM)] for [look] in study] for study in studies]
    assert looks.summarise(bare)["false"] > 30
