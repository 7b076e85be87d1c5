"""Under a training function, the column loss fits the network, is said to be a guess, or is left out."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._coordinator.measuring import evaluate_models
from raysim._coordinator.measuring.guessed_loss_check import GuessedLossCaveat
from raysim._experiment.storage import manifest
from tests.jobs.study.families import INPUTS, one_output, with_function, yes_or_no

LABELS = INPUTS.argmax(1)
TOKENS = (np.arange(144)[:, None] + np.arange(5)) % 7
SAID = pytest.mark.filterwarnings("ignore:raysim cannot see the loss")


def trained_by(loss, x, y, model):
    def train(model, loader):
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        for x, y in loader:
            optimizer.zero_grad()
            loss(model(x), y).backward()
            optimizer.step()

    return with_function(x, y, model, train, rounds=1)


def probabilities():
    model = nn.Sequential(nn.Linear(4, 4), nn.Softmax(1))
    return trained_by(lambda p, y: F.nll_loss(p.log(), y), INPUTS, LABELS, model)


def shifting():
    return trained_by(
        lambda out, y: F.cross_entropy(out[:, :-1].mT, y[:, 1:]), TOKENS, TOKENS, nn.Embedding(7, 7)
    )


def margins():
    return trained_by(F.soft_margin_loss, INPUTS, np.sign(INPUTS[:, :1]), one_output)


@pytest.mark.slow
@pytest.mark.parametrize("make", [yes_or_no, margins, probabilities, shifting])
def test_an_unfit_guess_is_left_out_everywhere(make):
    evaluation = rs.Evaluation(validation=0.2, test=0.2)
    sim = make().replaced(evaluation=evaluation, stop=[rs.Stop(patience=1)], rounds=3)
    with pytest.warns(UserWarning, match="no test loss.*Simulation.loss"):
        result = sim.run(None)
    assert (result.status, result.totals["round"]) == ("finished", 3)
    assert {name for name in (*result.metrics, *result.clients) if "loss" in name} <= {"train_loss"}
    assert ("accuracy" in result.metrics) == (make is probabilities)
    assert "test loss" not in result.table("text") + repr(result)


def test_log_probabilities_are_measured_without_a_word():
    sim = trained_by(F.nll_loss, INPUTS, LABELS, nn.Sequential(nn.Linear(4, 4), nn.LogSoftmax(1)))
    result = sim.run(None)
    right = F.nll_loss(result.model()(torch.tensor(INPUTS[96:])), torch.tensor(LABELS[96:]))
    assert result.metrics["loss"].iloc[-1] == pytest.approx(right.item())


def test_the_squared_error_is_a_guess_until_it_is_named():
    sim = trained_by(F.l1_loss, INPUTS, INPUTS[:, :1], one_output)
    with pytest.warns(UserWarning, match="is a guess: half the squared error"):
        guessed = sim.run(None).metrics["loss"]
    assert guessed.equals(sim.replaced(loss=rs.losses.SquaredError()).run(None).metrics["loss"])


@pytest.mark.slow
@SAID
def test_sweeps_and_studies_without_a_loss():
    sim = yes_or_no(rounds=2)
    over = {"local.train.lr": [0.01, 1.0]}
    with pytest.raises(rs.ConfigError, match=r"Set Simulation\.loss, or rank by .*train_loss"):
        rs.tuning.sweep(sim, over, folder=None)
    assert rs.tuning.sweep(sim, over, metric="train_loss", folder=None).best().local.train.lr == 1
    study = rs.Study("s", {"a": sim, "b": sim}, 2).run(None, tell=print)
    assert "train loss" in study.report().verdict
    assert study.figure().axes[0].get_ylabel() == "train loss"


@pytest.mark.slow
@SAID
def test_runs_that_stored_the_guess(tmp_path, monkeypatch):
    study = rs.Study("s", {"a": yes_or_no(rounds=1)})
    with monkeypatch.context() as earlier:
        earlier.setattr(manifest, "FORMAT", 4)
        earlier.setattr(evaluate_models, "check_guessed_loss", lambda ready: GuessedLossCaveat())
        study.run(tmp_path)
    result = rs.resume(tmp_path / "a-0", yes_or_no(rounds=2))
    assert result.totals["round"] == 2
    assert "loss" not in result.metrics
    assert not result.table()["diverged"].any()


class Words(nn.Module):
    """Its last layer begins at zero, so its first outputs depend on nothing."""

    def __init__(self, middle):
        super().__init__()
        self.embed, self.middle, self.out = nn.Embedding(7, 4), middle, nn.Linear(4, 7)
        nn.init.zeros_(self.out.weight)

    def forward(self, x):
        h = self.middle(self.embed(x))
        return self.out(h[0] if isinstance(h, tuple) else h)


MIDDLES = {
    "LSTM": lambda first: nn.LSTM(4, 4, batch_first=first),
    "attention": lambda first: nn.TransformerEncoderLayer(4, 1, 8, batch_first=first),
}


def language_model(middle, batch_first):
    loss = lambda out, y: F.cross_entropy(out.mT, y)
    return trained_by(loss, TOKENS, (TOKENS + 1) % 7, Words(MIDDLES[middle](batch_first)))


@pytest.mark.slow
@pytest.mark.parametrize("loss", [None, rs.losses.CrossEntropy()])
@pytest.mark.parametrize("middle", MIDDLES)
def test_a_network_with_time_first_is_not_measured_across_examples(middle, loss):
    sim = language_model(middle, False).replaced(loss=loss)
    with pytest.warns(UserWarning, match="depend on the others.*Evaluation.function=test"):
        assert not {"loss", "accuracy"} & set(sim.run(None).metrics)


@pytest.mark.parametrize("middle", MIDDLES)
def test_a_network_with_the_examples_first_is_measured(middle):
    sim = language_model(middle, True)
    assert "loss" in sim.run(None).metrics


def test_a_torch_optimizer_warns_of_time_first():
    sim = language_model("LSTM", False).replaced(local=rs.Local(torch.optim.Adam, steps=1))
    with pytest.warns(UserWarning, match="trains and is measured across examples"):
        sim.run(None)
