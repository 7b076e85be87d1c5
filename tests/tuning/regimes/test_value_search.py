"""The search at one value of an axis, on a formula."""

from dataclasses import replace

import pytest

from tests.tuning.fakes import curve, parabola
from tests.tuning.parts import LR, defined, tiny
from tuning.regimes.regimes_config import RegimesConfig
from tuning.regimes.trial_measurements import TrialScorer
from tuning.regimes.tune_at_each_value import RoundLimit, ValueSearch

BLOCK = RegimesConfig(values=(1, 2, 4, 8), target=0.01, max_rounds=320)


def new_search():
    sampler = defined({LR: {"log_uniform": [0.01, 1]}}, search="adaptive").sampler
    return ValueSearch(BLOCK, sampler, max_trials=9, limit=RoundLimit(320, may_end_early=True), rounds=10)


def train(request):
    table = curve(parabola(request.point[LR], best=0.3, least=50), request.rounds)
    return replace(TrialScorer(BLOCK).trial(request.point, tiny(), [table]), limit=request.rounds)


def finish(search):
    batches = []
    while batch := search.ask():
        batches.append(batch)
        search.tell(map(train, batch))
    return batches


def test_the_better_half_gets_twice_the_rounds_until_one_arrives():
    search = new_search()
    batches = finish(search)
    assert [(len(batch), batch[0].rounds) for batch in batches[:4]] == [(4, 10), (2, 20), (1, 40), (1, 80)]
    assert search.has_ended
    assert len(search.ranked) == 9
    assert search.ranked[0].rounds[0] == pytest.approx(50, rel=0.1)


def test_single_results_in_reverse_order_give_the_same_requests():
    search = new_search()
    for batch in finish(new_search()):
        assert search.ask(1) + search.ask() == batch
        for request in reversed(batch):
            assert search.ask() == []
            search.tell([train(request)])
    assert search.has_ended
