"""The answers of a study against SciPy, and against a reader's recomputation from the protocol."""

import itertools
import math

import numpy as np
import pytest
from scipy import stats

from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.difference_estimates import VariantSample
from raysim._jobs.study.pairwise_tests import OVERALL, PairwiseTests
from raysim._jobs.study.verdict import SECOND_LOOK, describe_verdicts

WOBBLE = np.array([-1, -1, 0, 1, 1])


def sample(values, first=0, **options):
    by_seed = dict(enumerate(map(float, values), first))
    return VariantSample(by_seed, [seed for seed, value in by_seed.items() if math.isnan(value)], **options)


def compare(*samples, column="loss", mode="min", **options):
    named = dict(zip("abcdefghij", samples, strict=False))
    return PairwiseTests(column, named, mode, Grid.without_conditions(named), **options)


@pytest.mark.parametrize("n", [2, 5, 15])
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


def recompute(losses, luck):
    """The answers by pair and condition, from the words of the protocol; losses are [method, condition, seed]."""
    methods, conditions, seeds = losses.shape
    tests = {}
    for a, b in itertools.combinations(range(methods), 2):
        logs = np.log(losses[a] / losses[b])
        shared = luck[a] ** 2 + luck[b] ** 2
        correlations = np.where(np.eye(conditions), 1, 0.1)
        rows = {str(c): (logs[c], shared) for c in range(conditions)}
        for condition, (row, variance) in (
            rows | {OVERALL: (logs.mean(0), shared * correlations.mean())}
        ).items():
            whole = stats.sem(row) ** 2 + variance
            tests[str(a), str(b), condition] = (
                row.mean(),
                whole**0.5,
                (seeds - 1) * whole**2 / stats.sem(row) ** 4,
            )
    p_values = {key: 2 * stats.t.sf(abs(mean) / error, df) for key, (mean, error, df) in tests.items()}
    answers = {}
    rejects = True
    for rank, key in enumerate(sorted(tests, key=p_values.get)):
        mean, error, df = tests[key]
        rejects &= p_values[key] < 0.05 / (len(tests) - rank)
        low, high = np.exp(stats.t.interval(0.9, df, mean, error))
        answers[key] = "equal" if 1 / 1.1 < low < high < 1.1 else "undecided"
        if rejects:
            answers[key] = "worse" if mean > 0 else "better"
    return answers


def test_a_reader_can_recompute_every_answer():
    rng = np.random.default_rng(0)
    grid = Grid(tuple("012"), tuple("0123"))
    seen = set()
    for _ in range(8):
        losses = np.exp(rng.normal(0, 0.1, (4, 1, 1)) + rng.normal(0, 0.04, (4, 3, 5)))
        luck = rng.uniform(0, 0.04, 4)
        samples = {name: sample(losses[int(v), int(c)], luck=luck[int(v)]) for name, c, v in grid.cells()}
        tests = PairwiseTests("loss", samples, "min", grid)
        expected = recompute(losses, luck)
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


@pytest.mark.parametrize("seeds", [3, 5, 15])
@pytest.mark.parametrize("own_seeds", [False, True])
@pytest.mark.parametrize("noise", NOISES)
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
    grid = Grid(tuple("012345"), ("a", "b"))
    losses = {"a": np.ones(5), "b": np.exp(0.1 + 0.2 * WOBBLE)}
    samples = {name: sample(np.roll(losses[v], int(c))) for name, c, v in grid.cells()}
    tests = PairwiseTests("loss", samples, "min", grid)
    assert {tests.answer("a", "b", condition) for condition in grid.conditions} == {"undecided"}
    assert describe_verdicts([(tests, OVERALL)]) == [
        'Best by test loss across all conditions: "a". Its mean is 11 % lower than that of "b". It beats "b".'
    ]


@pytest.mark.parametrize(
    ("spread", "luck", "includes", "said"),
    [
        (0.01, 0.1, False, 'It beats "b".'),
        (
            1.0,
            0,
            False,
            f'Undecided against "b": about 20 seeds would decide. {SECOND_LOOK}',
        ),  # t = 0.5 √20 > 2.09
        (0.01, 0.5, False, "could close in a second search, so more seeds will hardly help."),
        (0.01, math.inf, False, "too few trials learned anything to rule out better settings."),
        (0.01, 0.1, True, 'the same method as "a", so the gap is one of tuning.'),
    ],
)
def test_the_verdict_says_what_would_help(spread, luck, includes, said):
    rival = sample(np.exp(0.5 + spread * WOBBLE), luck=luck)
    tests = compare(sample([1] * 5), rival, includes=lambda general, _: includes and general == "b")
    assert " ".join(describe_verdicts([(tests, "")])).endswith(said)
