"""The answers of a study against SciPy, and against a reader's recomputation from the protocol."""

import itertools
import math
import re

import numpy as np
import pytest
from scipy import stats

from raysim._jobs.study.difference_estimates import Headroom
from raysim._jobs.study.pairwise_tests import OVERALL
from tests.jobs.study.samples import compare, compare_under, looks, sample, verdict

WOBBLE = np.array([-1, -1, 0, 1, 1])


@pytest.mark.parametrize("n", [2, 15])
@pytest.mark.parametrize(
    ("column", "mode", "shift", "score"),
    [
        ("loss", "min", 0, np.log),
        ("loss", "min", -1, lambda x: x),
        ("accuracy", "max", 0, lambda x: np.log(1 - x)),
        ("client_accuracy_worst", "max", 0, lambda x: np.log(1 - x)),
        ("r2", "max", -1, lambda x: np.log(1 - x)),
        ("acc", "max", 90, lambda x: -np.log(x)),
        ("reward", "max", 0, lambda x: -np.log(x)),
        ("reward", "max", -1, lambda x: -x),
    ],
)
def test_p_values_are_scipys(n, column, mode, shift, score):
    a, b = np.random.default_rng(n).uniform(0.1, 0.9, (2, n)) + shift
    paired = stats.ttest_rel(score(a), score(b))
    welch = stats.ttest_ind(score(a), score(b), equal_var=False)
    for first, judge in ((0, paired), (100, welch)):
        found = compare(sample(a), sample(b, first), column=column, mode=mode).estimate("a", "b")
        assert found.p_value == pytest.approx(judge.pvalue, rel=1e-4)
        assert np.sign(found.behind) == np.sign(judge.statistic)


def recompute(losses, headrooms):
    """The answers by pair and condition, from the words of the protocol; losses are [method, condition, seed]."""
    methods, conditions, seeds = losses.shape
    rows = {}
    for a, b in itertools.combinations(range(methods), 2):
        logs = np.log(losses[a] / losses[b])
        rows |= {(a, b, str(c)): (logs[c], 1) for c in range(conditions)}
        rows[a, b, OVERALL] = logs.mean(0), np.where(np.eye(conditions), 1, 0.1).mean()

    def lead_over(loser, logs, share):
        variance = stats.sem(logs) ** 2 + share * headrooms[loser].sd ** 2
        freedom = (seeds - 1) * variance**2 / stats.sem(logs) ** 4
        return stats.t(freedom, logs.mean() - headrooms[loser].mean, variance**0.5)

    leads = {
        (a, b, c): (lead_over(a, x, share), lead_over(b, -x, share)) for (a, b, c), (x, share) in rows.items()
    }
    p_values = sorted(2 * min(each.cdf(0) for each in pair) for pair in leads.values())
    level = next(
        (0.05 / (len(rows) - i) for i, p in enumerate(p_values) if p >= 0.05 / (len(rows) - i)), 0.05
    )
    answers = {}
    for (a, b, condition), pair in leads.items():
        behind, ahead = (each.ppf(level / 2) for each in pair)
        answer = "equal" if min(behind, ahead) > -math.log(1.02) else "undecided"
        answers[str(a), str(b), condition] = "worse" if behind > 0 else "better" if ahead > 0 else answer
    return answers


@pytest.mark.slow
def test_a_reader_can_recompute_every_answer():
    rng = np.random.default_rng(0)
    seen = set()
    for _ in range(8):
        losses = np.exp(rng.normal(0, 0.02, (4, 1, 1)) + rng.normal(0, 0.004, (4, 3, 5)))
        headrooms = [Headroom(*rng.uniform(0, 0.004, 2)) for _ in range(4)]
        cell = lambda v, c, x=losses, room=headrooms: sample(x[int(v), int(c)], headroom=room[int(v)])
        tests = compare_under("012", "0123", cell)
        expected = recompute(losses, headrooms)
        assert {key: tests.answer(*key) for key in expected} == expected
        seen |= set(expected.values())
    assert len(seen) == 4


NOISES = {
    "normal": lambda rng, shape: rng.normal(size=shape),
    "over decades": lambda rng, shape: rng.lognormal(0, 3, shape),
    "a third diverges": lambda rng, shape: np.where(
        rng.random(shape) < 1 / 3, np.nan, rng.normal(1, 0.01, shape)
    ),
    "count of 0 or 1": lambda rng, shape: rng.integers(0, 2, shape),
    "count of 20 or 21": lambda rng, shape: rng.integers(20, 22, shape),
    "count that may miss": lambda rng, shape: rng.choice([20, np.nan], shape),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("noise", "own_seeds", "seeds"),
    [
        ("normal", False, 3),
        ("normal", True, 15),
        ("over decades", False, 15),
        ("over decades", True, 5),
        ("a third diverges", False, 5),
        ("a third diverges", True, 3),
        ("count of 0 or 1", False, 3),
        ("count of 20 or 21", False, 5),
        ("count of 20 or 21", True, 3),
        ("count that may miss", True, 5),
        ("count that may miss", False, 15),
    ],
)
def test_copies_seldom_have_a_winner(noise, own_seeds, seeds):
    alarms = 0
    for values in NOISES[noise](np.random.default_rng(0), (150, 4, seeds)):
        tests = compare(
            *(sample(v, 100 * i * own_seeds, step="count" in noise) for i, v in enumerate(values))
        )
        alarms += any(tests.answer(*pair) == "better" for pair in itertools.permutations("abcd", 2))
    assert alarms <= 15  # at a true 5 %, more happen once in 280 times


@pytest.mark.parametrize(
    ("rival", "answer"),
    [
        ([1e2, 1e3, 1e3, 1e4, 1e6], "worse"),
        ([math.nan] * 5, "worse"),
        ([1, 1, 1, 1, math.nan], "undecided"),
        ([1e-3, *[math.nan] * 4], "undecided"),
        ([1 + 1e-7] * 5, "equal"),
        (1 + 0.01 * WOBBLE, "equal"),
        ([0.5] * 5, "better"),
        ([0] * 5, "better"),
    ],
)
def test_answers_beside_a_steady_loss(rival, answer):
    assert compare(sample([1] * 5), sample(rival)).answer("b", "a") == answer


def test_low_accuracies_are_not_equal_by_their_errors():
    tests = compare(sample([0.02] * 5), sample(0.05 + 0.04 * WOBBLE), column="accuracy", mode="max")
    assert tests.answer("b", "a") == "undecided"


def test_a_small_lead_under_every_condition_wins_overall():
    losses = {"a": np.ones(5), "b": np.exp(0.1 + 0.2 * WOBBLE)}
    tests = compare_under("012345", "ab", lambda v, c: sample(np.roll(losses[v], int(c))))
    assert {tests.answer("a", "b", condition) for condition in "012345"} == {"undecided"}
    assert verdict(tests, OVERALL) == 'Across all conditions, "a" has 2.7 to 16 % lower test loss than "b".'


@pytest.mark.parametrize(
    ("factor", "own", "rivals", "includes", "said"),
    [
        (2, 0, 0, False, 'has 50 % lower test loss than "b".'),
        (
            2,
            0,
            math.log(1.6),
            False,
            'has 20 to 50 % lower test loss than "b" can reach with any setting near those tried.',
        ),
        (2, math.log(2), 0, False, 'has 50 to 75 % lower test loss than "b".'),
        (2, math.inf, 0, False, 'has at least 50 % lower test loss than "b".'),
        (2, 0, math.log(2.2), False, 'against "b" it is undecided, between 50 % lower and 10 % higher.'),
        (2, 0, math.inf, False, 'since the trials of "b" are too few to rule out better settings.'),
        (2, 0, 0, True, "between 50 % lower and 0 % higher."),
        (1e9, 0, 0, False, 'has over 99 % lower test loss than "b".'),
        (50, math.log(50), 0, False, 'has 98 to over 99 % lower test loss than "b".'),
        (1e9, math.inf, 0, False, 'has at least 99 % lower test loss than "b".'),
        (1.01, 0, 0, False, 'has 0.99 % lower test loss than "b".'),
        (1.01, 0.005, 0.015, False, 'it equals "b" within 2 %.'),
    ],
)
def test_the_verdict_gives_the_loser_its_headroom(factor, own, rivals, includes, said):
    samples = sample([1] * 5, headroom=Headroom(own)), sample([factor] * 5, headroom=Headroom(rivals))
    tests = compare(*samples, includes=lambda general, _: includes and general == "b")
    assert verdict(tests).endswith(said)


def test_a_pair_keeps_the_answer_of_the_last_look_that_decided_it():
    first = compare(sample([1] * 5), sample(2 + 0.1 * WOBBLE), sample(1.1 + 0.5 * WOBBLE), level=0.01)
    assert first.open_labels("a") == ["a", "c"]
    assert first.open_labels("b") == ["a", "b", "c"]
    # The new seeds are hard for all, so "b" has the lowest mean now, only because it has left.
    later = sample([1] * 5 + [9] * 5), first.samples["b"], sample([1.1] * 5 + [9.9] * 5)
    second = compare(*later, level=0.015, earlier=first, renewed="ac")
    assert second.best() == ["a"]
    assert second.interval("b", "a") == first.interval("b", "a")
    assert [second.answer(*pair) for pair in ("ba", "ca", "bc")] == ["worse", "worse", "undecided"]
    assert second.open_labels("a") == []


@pytest.mark.slow
def test_three_looks_keep_the_error_rate_that_one_level_for_each_would_exceed():
    def has_winner(losses, levels):
        tests = None
        for seeds, level in levels:
            tests = compare(*map(sample, losses[:, :seeds]), level=level, earlier=tests, renewed="ab")
        return tests.answer("a", "b") in ("better", "worse")

    studies = np.random.default_rng(0).lognormal(0, 0.3, (1000, 2, looks()[-1][0]))
    assert sum(has_winner(each, looks()) for each in studies) <= 60  # at a true 5 %, one standard error above
    assert sum(has_winner(each, [(seeds, 0.05) for seeds, _ in looks()]) for each in studies) > 80


@pytest.mark.parametrize(
    ("first", "second", "mode", "said"),
    [
        ([1, 9], [30, 2], "min", "too few to bound the gap"),
        ([1e4, 2e4, 4e4], [1, 1, 1], "max", "at least"),
        ([1e9, 1.001e9, 1.002e9], [1, 1.001, 1.002], "max", "1e+11 % higher"),
    ],
)
def test_a_verdict_has_no_endless_number(first, second, mode, said):
    sentence = verdict(compare(sample(first), sample(second), column="reward", mode=mode))
    assert said in sentence
    assert not re.search(r"[\d,]{7}", sentence)
