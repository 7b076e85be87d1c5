"""The trials of a stage spread over free workers, and no bit depends on whether they do."""

import pytest
from torch import nn

import raysim as rs
from tests.jobs.late_workers import Rounds, on_late_workers, require_same
from tests.tuning.parts import LR, Brittle, tiny, training
from tests.tuning.stacks import never_stack_above
from tests.tuning.vectorised.divided import train

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("blank_figures")]  # the loops must be compiled
FUSED = tiny(
    partition=rs.partitions.Dirichlet(clients=40, alpha=0.5), model=rs.models.MLP(hidden=(256,))
).replaced({"execution.form": "fused"})


class OwnNetwork(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(64, 33), nn.Tanh(), nn.Dropout(0.1), nn.Linear(33, 10))

    def forward(self, x):
        return self.layers(x.flatten(1))


def trials_of(base, path=LR, values=(0.03, 0.1, 0.3, 1e30)):
    return [base.replaced({path: value}) for value in values]


DIVISIBLE = {
    "rates, one diverges": trials_of(FUSED),
    "momentum": trials_of(FUSED, "local.optimizer.momentum", (0.0, 0.5, 0.9)),
    "Adam": trials_of(FUSED.replaced({"local.optimizer": rs.optimizers.Adam(0.1)}), LR, (0.001, 0.01)),
    "one step": trials_of(FUSED.replaced({"local.steps": 1})),
    "FedProx": trials_of(FUSED.replaced(rule=rs.rules.FedProx(mu=0.1)), "rule.mu", (0.0, 0.1, 1.0)),
    "own network": trials_of(FUSED.replaced(model=OwnNetwork())),
    **{
        name: trials_of(FUSED.replaced({"rule": rule, "cohort": 20}), LR, (0.03, 0.1, 0.3))
        for name, rule in {"FedAdam": rs.rules.FedAdam(lr=0.01), "FedGA": rs.rules.FedGA(0.1)}.items()
    },
}


@pytest.mark.parametrize("trials", DIVISIBLE.values(), ids=DIVISIBLE)
def test_parts_have_the_bits_of_the_whole(trials):
    whole, sizes = train(trials)
    assert sizes == [len(trials)]
    parts, sizes = train(trials, workers=8)
    assert sizes == [1] * len(trials)
    require_same(parts, whole)
    single = trials[1].run(None, progress=False).metrics
    assert whole.loc[1]["loss"].tolist() == pytest.approx(single["loss"].tolist(), rel=1e-4)


@pytest.mark.parametrize(
    ("base", "free"),
    [(FUSED, 2), (tiny(), 8), (FUSED.replaced(rule=rs.rules.Scaffold()), 8), (training(Brittle(lr=0.1)), 8)],
    ids=["few workers", "another form", "kept rows", "own optimiser"],
)
def test_other_stacks_train_as_in_one_process(base, free):
    trials = trials_of(base)[:3]
    expected, expected_sizes = train(trials)
    table, sizes = train(trials, workers=free)
    assert sizes == expected_sizes
    require_same(table, expected)


def test_trials_that_no_stack_takes_train_as_single_runs(monkeypatch):
    never_stack_above(monkeypatch, 0)
    trials = trials_of(FUSED)[:2]
    expected, _ = train(trials, may_divide=False)
    require_same(train(trials)[0], expected)
    require_same(train(trials, workers=8)[0], expected)


@pytest.mark.parametrize(("begun", "free", "sizes"), [(3, 8, [3]), (1, 1, [1, 1, 1])])
def test_stopped_runs_go_on_as_they_began(begun, free, sizes, monkeypatch, tmp_path):
    trials = trials_of(FUSED)[:3]
    expected, _ = train(trials)
    rounds = Rounds(monkeypatch)
    rounds.stops = [2]
    with pytest.raises(KeyboardInterrupt):
        train(trials[:begun], tmp_path)
    table, ended = train(trials, tmp_path, workers=free)
    assert (ended, rounds.number) == (sizes, 9)
    require_same(table, expected)


def test_the_checkpoint_of_a_single_run_is_used(monkeypatch, tmp_path):
    rounds = Rounds(monkeypatch)
    rounds.stops = [2]
    with pytest.raises(KeyboardInterrupt):
        train([FUSED], tmp_path, may_divide=False)
    train([FUSED], tmp_path)
    assert rounds.number == 3


def test_a_sweep_has_the_same_table_on_workers(monkeypatch):
    options = {"search": "adaptive", "trials": 10, "recheck": 1, "at_once": 5, "folder": None}
    expected = rs.tuning.sweep(FUSED, concurrent=1, **options).curves()
    sizes = []
    on_late_workers(monkeypatch, lambda function: sizes.append(len(function.args[0])) or 1.0)
    require_same(rs.tuning.sweep(FUSED, **options).curves(), expected)
    assert sizes.count(1) >= 6
