"""Faults that are put into the forms on purpose: the audit finds each, and the run ends where PyTorch does."""

import functools
import json

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients import backends
from raysim._clients.backends import fused_numba, stacked_vmap
from raysim._clients.neural_network import batch_norm_buffers, functional_call, keyed_random_functions
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._report.events import Warned
from tests.coordinator.audit.audited_experiments import SGD, experiment, perceptron
from tests.coordinator.audit.trained_by_hand import PLAIN, Net, assert_as_by_hand, by_hand
from tests.support.experiments import digits


def altered(monkeypatch, owner, name, change):
    """Pass the results of a function through ``change(result, *arguments)``."""
    original = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given, **named: change(original(*given, **named), *given))


def padding_counts(monkeypatch):
    """The short last batch is trained with its padding."""
    altered(
        monkeypatch, fused_numba, "_sizes", lambda sizes, batches: (sizes[0] * 0 + batches.width, sizes[1])
    )


def momentum_is_lost(monkeypatch):
    altered(monkeypatch, rs.optimizers.SGD, "formula", lambda formula, *_: formula._replace(momentum=1e-9))


def a_gradient_is_too_long(monkeypatch):
    """By a hundredth, in one bias."""

    def longer(found, *_):
        found[1][:, -3:] *= 1.01
        return found

    altered(monkeypatch, stacked_vmap.Stacked, "gradient", longer)


def rows_change_places(monkeypatch):
    altered(
        monkeypatch,
        backends.InPlace,
        "train_steps",
        lambda total, form, x_CP, *_: (x_CP.copy_(x_CP.flip(0)), total)[1],
    )


def variances_are_biased(monkeypatch):
    def biased(found, layer, x, kept, *_):
        out, (mean_F, var_F) = found
        return out, (mean_F, var_F - (var_F - 0.9 * kept[1]) / len(x))

    altered(monkeypatch, batch_norm_buffers, "_batch_norm", biased)


def dropout_stays_on_in_tests(monkeypatch):
    altered(
        monkeypatch,
        keyed_random_functions.StreamDropout,
        "forward",
        lambda out, layer, x: out if layer.training else out / 2,
    )


def tests_use_the_first_weights(monkeypatch):
    original = functional_call.NetworkFunction.eval_outputs
    stale = lambda network, x_P, x_n: original(
        network, x_P if network.facts.plain else network.initial(), x_n
    )
    monkeypatch.setattr(functional_call.NetworkFunction, "eval_outputs", stale)


tests_use_the_first_weights.__test__ = False
FAULTS = [
    (padding_counts, "fused", Net),
    (momentum_is_lost, "fused", Net),
    (a_gradient_is_too_long, "stacked", Net),
    (rows_change_places, "inplace", perceptron),
    (variances_are_biased, "loop", lambda: Net(nn.BatchNorm1d(8))),
    (dropout_stays_on_in_tests, "loop", lambda: Net(nn.Dropout(0.0))),
    (tests_use_the_first_weights, "loop", Net),
]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:An audit by plain PyTorch has failed")
@pytest.mark.parametrize(("plant", "form", "build"), FAULTS, ids=[fault[0].__name__ for fault in FAULTS])
def test_a_planted_fault_is_found(plant, form, build, monkeypatch):
    monkeypatch.setattr(
        "raysim._clients.backend_choice.can_stack", lambda *_: True
    )  # only the audit is to find it
    plant(monkeypatch)
    with pytest.warns(UserWarning, match=PLAIN):
        result = experiment(build, form).run(None)
    assert_as_by_hand(result, by_hand(build, functools.partial(torch.optim.SGD, **SGD)))


class LargeBatches(Net):
    def forward(self, x):
        return super().forward(x) * (2 if self.training and len(x) == 8 else 1)


@pytest.mark.slow
def test_a_branch_that_the_compiled_loops_have_not_recorded():
    with pytest.warns(UserWarning, match=f"'fused'.*{PLAIN}"):
        result = experiment(LargeBatches, "fused").run(None)
    assert_as_by_hand(result, by_hand(LargeBatches, functools.partial(torch.optim.SGD, **SGD)))


@pytest.mark.slow
@pytest.mark.parametrize("size", [5, 28])
def test_the_first_audit_finds_the_one_client_with_an_unusual_batch(size):
    class Branching(Net):
        def forward(self, x):
            return super().forward(x) * (2 if self.training and len(x) == size else 1)

    shares = np.split(np.arange(60), [9, 14, 23, 51])
    fields = {"partition": rs.partitions.Explicit(shares), "local": rs.Local(rs.optimizers.SGD(0.1), steps=2)}
    with pytest.warns(UserWarning, match=f"'fused'.*{PLAIN}") as told:
        experiment(Branching, "fused", cohort=1, **fields).run(None)
    assert len(told) == 1


@pytest.mark.slow
def test_adams_loops_are_audited(monkeypatch):
    altered(monkeypatch, rs.optimizers.AdamW, "formula", lambda formula, *_: formula._replace(beta1=0.1))
    with pytest.warns(UserWarning, match=PLAIN):
        experiment(Net, "fused", optimizer=rs.optimizers.AdamW(0.01)).run(None)


@pytest.mark.slow
def test_raysims_own_networks_are_audited(monkeypatch):
    sim = digits(execution=rs.Execution("stacked"))
    expected = sim.run(None).x_P
    a_gradient_is_too_long(monkeypatch)
    with pytest.warns(UserWarning, match=PLAIN):
        torch.testing.assert_close(sim.run(None).x_P, expected)


# ---- faults that show late -----------------------------------------------------------------------------------------


@pytest.fixture
def audited(monkeypatch):
    """The rounds of all audits."""
    rounds = []
    altered(
        monkeypatch,
        LocalWorkerGroup,
        "find_fault",
        lambda fault, _, audit, x_P: rounds.append(audit.round) or fault,
    )
    return rounds


@pytest.fixture
def late_fault(monkeypatch, audited):
    """Gradients are wrong from round 3 on."""

    def doubled(found, *_):
        return found[0], found[1] * (2 if 2 in audited else 1)

    altered(monkeypatch, stacked_vmap.Stacked, "gradient", doubled)


@pytest.mark.slow
def test_the_rounds_of_audits(audited):
    experiment(Net, rounds=11).run(None)
    assert audited == [0, 1, 2, 4, 8, 11]


@pytest.mark.slow
def test_a_run_that_stops_early_is_audited_at_its_end(audited):
    result = experiment(Net, rounds=100, stop=[rs.Stop(client_updates=9)]).run(None)
    assert audited == [0, 1, 2, 3] == result.metrics["round"].tolist()


def test_audits_of_a_costly_network_are_fewer(audited, monkeypatch):
    monkeypatch.setattr("raysim._coordinator.audit.audit_schedule.FREE", 0)
    experiment(Net, "loop", rounds=11).run(None)
    assert audited == [0]


@pytest.mark.slow
@pytest.mark.usefixtures("late_fault")
def test_no_round_of_a_faulty_form_stays_in_the_folder(tmp_path):
    events = []
    sim = experiment(Net, "stacked", rounds=6, checkpoint_every=1)
    with pytest.warns(UserWarning, match=f"{PLAIN}|failed after round 4"):
        result = sim.run(tmp_path / "run", on_event=events.append)
    assert any("failed after round 4" in event.text for event in events if isinstance(event, Warned))
    assert result.metrics["round"].tolist() == list(range(7))
    assert_as_by_hand(result, by_hand(Net, functools.partial(torch.optim.SGD, **SGD), rounds=6))
    assert json.loads((tmp_path / "run" / "run.json").read_text())["form"] == "own"


@pytest.mark.usefixtures("late_fault")
def test_a_trial_begins_again():
    sim = experiment(Net, "stacked", rounds=6)
    trial = IncrementalRun(sim)
    trial.advance(3)
    x_P = trial.advance(3).server.x_P
    assert torch.equal(x_P, sim.replaced({"execution.form": "own"}).run(None).x_P)


@pytest.mark.slow
@pytest.mark.filterwarnings(f"ignore:.*{PLAIN}")
def test_a_stack_of_trials_falls_apart(monkeypatch):
    a_gradient_is_too_long(monkeypatch)
    monkeypatch.setattr("raysim._clients.backend_choice.can_stack", lambda *_: True)
    sim, told = experiment(Net, "stacked", evaluation=rs.Evaluation(validation=0)), []
    found = rs.tuning.sweep(sim, {"local.optimizer.lr": [0.1, 0.2]}, folder=None, tell=told.append)
    assert "an audit has failed" in "\n".join(told)
    assert len(found.runs) == 2
    for run in found.runs:
        alone = sim.replaced(run.values | {"execution.form": "own"}).run(None)
        assert [row["loss"] for row in run.rows] == alone.metrics["loss"].tolist()


@pytest.mark.slow
def test_a_run_of_an_earlier_release_does_not_go_on_wrongly(monkeypatch, tmp_path):
    sim = experiment(Net, "stacked", rounds=2)
    with monkeypatch.context() as release:  # whose checkpoints lack the field
        release.setattr("raysim._experiment.storage.manifest.FORMAT", 5)
        without = lambda tree, _: {name: value for name, value in tree.items() if name != "keeps_form"}
        altered(release, functional_call.NetworkFacts, "to_json", without)
        sim.run(tmp_path / "run")
    a_gradient_is_too_long(monkeypatch)
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # the repeated rounds would show the fault too
    with pytest.raises(rs.ConfigError, match=r"not those of PyTorch.*experiment\.yaml again"):
        rs.resume(tmp_path / "run", sim.replaced(rounds=4))
    with pytest.warns(UserWarning, match=PLAIN):
        again = sim.run(None)
    assert torch.equal(again.x_P, sim.replaced({"execution.form": "own"}).run(None).x_P)
    assert json.loads((tmp_path / "run" / "run.json").read_text())["form"] == "stacked"
