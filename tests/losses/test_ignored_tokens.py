"""With labels of -100, a step is that of torch and transformers: on the mean over the tokens that count."""

import copy
import functools

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector

import raysim as rs

X, Y = np.random.default_rng(0).integers(0, 20, (2, 11, 12))
Y[np.arange(12) < np.arange(11)[:, None]] = -100
CLIENTS = np.arange(11) % 2  # six examples and five, so that one client is padded


class Tagger(nn.Sequential):
    def __init__(self, by_sequence=False):
        super().__init__(nn.Embedding(20, 8), nn.Linear(8, 20))
        self.by_sequence = by_sequence

    def forward(self, x, labels=None):
        scores = super().forward(x)
        if labels is None:
            return scores
        loss_BL = F.cross_entropy(scores.mT, labels, reduction="none")
        axes = 1 if self.by_sequence else (0, 1)
        return {"loss": (loss_BL.sum(axes) / (labels >= 0).sum(axes)).mean()}


def llama():
    import transformers

    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    return transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=20, **sizes))


KINDS = {
    "scores": (Tagger, None),
    "own loss": (Tagger, rs.losses.ModelLoss()),
    "own loss by sequence": (functools.partial(Tagger, True), rs.losses.ModelLoss()),
    "shifted": (llama, rs.losses.ModelLoss()),
    "shifted, on batches": (llama, rs.losses.ModelLoss(on_batches=True)),
}


def gradient(net, rows):
    loss = net(torch.tensor(X[rows]), labels=torch.tensor(Y[rows]))["loss"]
    return parameters_to_vector(torch.autograd.grad(loss, list(net.parameters())))


def step(net, local, **fields):
    data = rs.data.Arrays(X, Y, X, Y, groups=CLIENTS)
    simulation = rs.Simulation(
        data=data,
        partition=rs.partitions.ByGroup(),
        model=copy.deepcopy(net),
        local=local,
        rounds=1,
        **fields,
    )
    return parameters_to_vector(net.parameters()).detach() - simulation.run(None).x_P


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "form", "accumulate"),
    [
        ("scores", "loop", 1),
        ("scores", "stacked", 3),
        ("scores", "own", 3),
        ("own loss", "loop", 3),
        ("own loss", "stacked", 1),
        ("own loss", "stacked", 3),
        ("own loss", "own", 1),
        ("own loss by sequence", "loop", 1),
        ("own loss by sequence", "stacked", 3),
        ("own loss by sequence", "own", 3),
        ("shifted", "loop", 3),
        ("shifted", "stacked", 1),
        ("shifted", "own", 3),
        ("shifted, on batches", "auto", 1),
        ("shifted, on batches", "auto", 3),
        ("shifted, on batches", "own", 3),
    ],
)
def test_a_step_is_that_of_torch(kind, form, accumulate):
    torch.manual_seed(0)
    net, loss = KINDS[kind][0](), KINDS[kind][1]
    optimizer = functools.partial(torch.optim.SGD, lr=1.0) if form == "own" else rs.optimizers.SGD(1.0)
    local = rs.Local(optimizer, steps=1, batch_size=6 // accumulate, accumulate=accumulate)
    expected = gradient(net, slice(None))
    torch.testing.assert_close(step(net, local, loss=loss, execution=rs.Execution(form=form)), expected)


@pytest.mark.filterwarnings("ignore::UserWarning")  # of so little noise
def test_private_examples_do_not_depend_on_each_others_tokens():
    torch.manual_seed(0)
    net, privacy = Tagger(), rs.privacy.DPSGD(10.0, 1e-9, delta=1e-5)
    local = rs.Local(rs.optimizers.SGD(1.0), steps=1, batch_size=6, privacy=privacy)
    torch.testing.assert_close(step(net, local), sum(gradient(net, [i]) for i in range(11)) / 11)


@pytest.mark.parametrize("metrics", [[], [rs.metrics.MacroF1()]])
def test_test_metrics_are_means_over_tokens(metrics):
    result = rs.Simulation(
        data=rs.data.Arrays(X, Y, X, Y),
        partition=rs.partitions.IID(2),
        model=lambda: Tagger(),
        local=rs.Local(rs.optimizers.SGD(1.0), steps=5),
        evaluation=rs.Evaluation(metrics=metrics),
        rounds=1,
    ).run(None)
    out, y = result.model()(torch.tensor(X)).detach(), torch.tensor(Y)
    right = [F.cross_entropy(out.mT, y).item(), (out.argmax(2) == y)[y >= 0].float().mean().item()]
    assert result.metrics.iloc[-1][["loss", "accuracy"]].tolist() == pytest.approx(right, rel=1e-5)


@pytest.mark.parametrize("model", ["server", "tuned"])
def test_a_clients_metrics_are_means_over_its_tokens(model):
    """All inputs are one token, and a long sequence has another label than a short one."""
    x, y = np.zeros((40, 4), np.int64), np.tile([[1, 1, 1, 1], [-100, -100, -100, 0]], (20, 1))
    result = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y),
        partition=rs.partitions.IID(1),
        model=lambda: Tagger(),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=5),
        evaluation=rs.Evaluation(test=0.25, models=(model,)),
        rounds=1,
    ).run(None)
    over_tokens = [4 * long / (4 * long + 10 - long) for long in range(1, 10)]
    assert np.isclose(result.metrics[f"{model}_accuracy"].iloc[-1], over_tokens).any()


@pytest.mark.slow
@pytest.mark.parametrize("loss", [None, rs.losses.ModelLoss()])
def test_data_parallel_workers_train_as_one(loss):
    def trained(workers):
        return rs.Simulation(
            data=rs.data.Arrays(X, Y, X, Y),
            partition=rs.partitions.Shared(workers),
            model=lambda: Tagger(),
            loss=loss,
            local=rs.Local(rs.optimizers.SGD(1.0), steps=1, batch_size=6 // workers),
            rounds=4,
        ).run(None)

    torch.testing.assert_close(trained(3).x_P, trained(1).x_P)


def short_and_long(**fields):
    """All sequences of a client are the same. One client has one token in each, and the other has four."""
    x, y = np.zeros((16, 4), np.int64), np.tile([[1, 1, 1, 1], [-100, -100, -100, 0]], (8, 1))
    net = Tagger()
    simulation = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y, groups=np.arange(16) % 2), model=net, rounds=1, **fields
    )
    return simulation, F.cross_entropy(net(torch.tensor(x)).mT, torch.tensor(y)).item()


@pytest.mark.parametrize("rule", [rs.rules.Averaging(), rs.rules.FedBuff(buffer=2)])
def test_means_across_clients_are_over_tokens(rule):
    local = rs.Local(rs.optimizers.SGD(1e-9), steps=1)
    models = ("server", "tuned")
    evaluation = rs.Evaluation(test=0.25, validation=0.25, models=models)
    simulation, loss = short_and_long(rule=rule, local=local, evaluation=evaluation)
    row = simulation.run(None).metrics.iloc[-1]
    assert row[["train_loss", "server_loss", "tuned_loss", "val_tuned_loss"]].tolist() == pytest.approx(
        [loss] * 4, rel=1e-5
    )


@pytest.mark.slow
def test_feddyn_ends_at_the_optimum_over_tokens():
    local = rs.Local(rs.optimizers.SGD(0.1), steps=20)
    simulation, _ = short_and_long(rule=rs.rules.FedDyn(alpha=1.0), local=local)
    out = simulation.replaced(rounds=25).run(None).model()(torch.zeros(1, 4, dtype=torch.long))
    assert out[0, 0, :2].softmax(0).tolist() == pytest.approx([0.2, 0.8], abs=0.02)
