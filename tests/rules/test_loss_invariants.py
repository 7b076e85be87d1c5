"""A rule that changes the loss has an effect under every usual loss and network, or refuses the loss with a cure."""

import dataclasses
import functools
import itertools

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._exchange.rule import Rule
from tests.support import invariants
from tests.support.experiments import needs_of

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")  # many of the pairs get advice

R = rs.rules
L = rs.losses
X = torch.randn(90, 5, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)
_FIRST, _SECOND, _THIRD = (torch.nonzero(label == Y)[:, 0].tolist() for label in range(3))
SHARES = [
    _FIRST[:14] + _SECOND[:3],
    _SECOND[3:16] + _THIRD[:5],
    _THIRD[5:20] + _FIRST[14:16],
    _FIRST[16:22] + _SECOND[16:18] + _THIRD[20:22],
]
"""Unequal numbers of labels; all clients but the last lack one."""
WEIGHTS = torch.tensor([1.0, 2.0, 0.5])


def each(loss, **fields):
    return loss(reduction="none", **fields)


def log_of_probabilities(out, y):
    return F.nll_loss(out.log(), y, reduction="none")


def one_against_rest(out, y):
    return F.binary_cross_entropy_with_logits(out, torch.eye(3)[y], reduction="none").mean(1)


def squares_to_one_hot(out, y):
    return (out - torch.eye(3)[y]).square().mean(1)


@dataclasses.dataclass
class Task:
    """A loss, with the targets and the end of the network that go with it."""

    loss: object
    end: type = nn.Identity
    outputs: int = 3
    y: torch.Tensor = dataclasses.field(default_factory=lambda: Y)


LOG_SOFTMAX = functools.partial(nn.LogSoftmax, 1)
YES = (Y == 1).long()
TASKS = {
    "cross-entropy": Task(L.CrossEntropy()),
    "smoothing": Task(L.LabelSmoothing(0.1)),
    "class weights": Task(L.ClassWeights()),
    "focal": Task(L.Focal()),
    "torch's smoothing": Task(each(nn.CrossEntropyLoss, label_smoothing=0.1)),
    "smoothing of batches": Task(L.BatchLoss(nn.CrossEntropyLoss(label_smoothing=0.1), L.CrossEntropy())),
    "torch's weights and smoothing": Task(each(nn.CrossEntropyLoss, weight=WEIGHTS, label_smoothing=0.1)),
    "log_softmax": Task(each(nn.NLLLoss), LOG_SOFTMAX),
    "smoothing after log_softmax": Task(L.LabelSmoothing(0.1), LOG_SOFTMAX),
    "softmax": Task(log_of_probabilities, functools.partial(nn.Softmax, 1)),
    "one against the rest": Task(one_against_rest),
    "binary": Task(L.BinaryCrossEntropy(), outputs=1, y=YES),
    "torch's binary": Task(each(nn.BCEWithLogitsLoss), outputs=1, y=YES[:, None].float()),
    "sigmoid": Task(each(nn.BCELoss), nn.Sigmoid, outputs=1, y=YES[:, None].float()),
    "several labels": Task(L.BinaryCrossEntropy(), y=(X[:, :3] > 0).float()),
    "squares of labels": Task(squares_to_one_hot),
    "squares": Task(each(nn.MSELoss), outputs=1, y=X[:, :1].sin()),
    "Huber": Task(L.Huber(), y=X[:, :3].sin()),
}
BEFORE_HEAD = {
    "plain": nn.Identity,
    "dropout": functools.partial(nn.Dropout, 0.5),
    "normalisation": functools.partial(nn.BatchNorm1d, 8),
}
WITHOUT_CLASSES = {"several labels", "squares", "Huber"}
WITHOUT_SHIFTS = WITHOUT_CLASSES | {"squares of labels"}
UNIFORM = R.Averaging(weighting="uniform")
PAIRS = {
    "FedLC": (R.FedLC(), R.Averaging(), WITHOUT_SHIFTS),
    "FedRoD": (R.FedRoD(), R.Averaging(), WITHOUT_SHIFTS),
    "MOON": (R.MOON(), R.Averaging(), set()),
    "FedProto": (R.FedProto(), R.FedProto(lam=0.0), WITHOUT_CLASSES),
    "FedGen": (R.FedGen(steps=2, hidden=4), R.Averaging(), WITHOUT_CLASSES),
    "FedDF": (R.FedDF(steps=3, lr=0.01, eps=1e-3), R.Averaging(), set()),
    "FedMD": (R.FedMD(), R.FedMD(epochs=0), set()),
    "HeteroFL": (R.HeteroFL(), UNIFORM, set()),
    "HeteroFL's mask": (
        R.HeteroFL(False, True),
        UNIFORM,
        WITHOUT_CLASSES | {"binary", "torch's binary", "sigmoid"},
    ),
    "FjORD": (R.FjORD(), R.Averaging(), WITHOUT_CLASSES | {"torch's binary", "sigmoid"}),
    "FjORD alone": (R.FjORD(distil=False), R.Averaging(), set()),
}
"""Rules that change the loss: each with what it is without that change, and the tasks that it refuses."""


def experiment(rule, task, before_head="plain", narrow=None, **changes):
    task = TASKS[task] if isinstance(task, str) else task

    def network():
        head = nn.Linear(8, task.outputs)
        return nn.Sequential(nn.Linear(5, 8), nn.Tanh(), BEFORE_HEAD[before_head](), head, task.end())

    narrow = isinstance(rule, (R.HeteroFL, R.FjORD)) if narrow is None else narrow
    public = {"public": X[:20].flip(1)} if needs_of(rule) else {}
    fields = {
        "data": rs.data.Arrays(X, task.y, X, task.y),
        "partition": rs.partitions.Explicit(SHARES),
        "model": rs.models.Widths(network, (1, 0.5), assign=(0, 1, 0, 1)) if narrow else network,
        "loss": task.loss,
        "local": rs.Local(rs.optimizers.SGD(0.2), steps=3, batch_size=8),
        "rule": rule,
        "rounds": 3,
        "evaluate_every": 3,
        "evaluation": rs.Evaluation(test=0.0),  # a plain loop trains on all examples
    }
    return rs.Simulation(**(fields | public | changes))


def weights(sim):
    result = sim.run(None)
    assert result.status == "finished"
    return nn.utils.parameters_to_vector(result.model(client="server").parameters()).detach()


def distance(a, b):
    return float((a - b).abs().max())


@functools.cache
def trained(rule, task, before_head="plain", narrow=None):
    return weights(experiment(rule, task, before_head, narrow, rounds=2))


REFUSED = {
    "FedLC": ("several labels", "squares", "squares of labels"),
    "FedRoD": ("Huber", "squares of labels"),
    "FedProto": ("several labels",),
    "FedGen": ("squares",),
    "HeteroFL's mask": ("Huber", "binary", "sigmoid"),
    "FjORD": ("several labels", "torch's binary"),
}
"""Each rule with each of its reasons to refuse, and each refused task at least once."""


@pytest.mark.slow
@pytest.mark.parametrize(("name", "task"), [(name, task) for name in REFUSED for task in REFUSED[name]])
def test_a_loss_that_a_rule_cannot_change_is_refused_with_a_cure(name, task):
    sim = experiment(PAIRS[name][0], task)
    with pytest.raises(rs.ConfigError, match=r"(?i)\b(use|set it|leave it)\b"):
        sim.run(None)


SAME = {
    "log_softmax": "cross-entropy",
    "softmax": "cross-entropy",
    "torch's smoothing": "smoothing",
    "smoothing of batches": "smoothing",
    "smoothing after log_softmax": "smoothing",
    "sigmoid": "torch's binary",
}
"""Other ways to write a loss."""
NETWORKS = dict(zip((task for task in TASKS if task not in SAME), itertools.cycle(BEFORE_HEAD)))
STRIDES = {"FedLC": 1, "MOON": 4, "HeteroFL": 4, "FjORD alone": 4}
"""FedLC asks most of a loss and has every task. These three never read outputs. The others have every second task."""
EFFECTS = [
    (name, task)
    for i, (name, (_, _, refused)) in enumerate(PAIRS.items())
    for j, task in enumerate(NETWORKS)
    if task not in refused and (i + j - 1) % STRIDES.get(name, 2) == 0
]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "task"), EFFECTS)
def test_a_rules_loss_has_an_effect(name, task):
    rule, without, _ = PAIRS[name]
    narrow = isinstance(rule, (R.HeteroFL, R.FjORD))
    assert distance(*(trained(each, task, NETWORKS[task], narrow) for each in (rule, without))) > 1e-4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "task"),
    [
        *(("FedLC", task) for task in SAME),
        *(("FedRoD", task) for task in ("softmax", "smoothing after log_softmax", "sigmoid")),
        *((name, task) for name in ("FedProto", "FedGen") for task in ("log_softmax", "softmax", "sigmoid")),
        *(
            (name, task)
            for name in ("FedDF", "HeteroFL's mask", "FjORD")
            for task in ("log_softmax", "softmax")
        ),
        ("MOON", "smoothing of batches"),
        ("HeteroFL", "sigmoid"),
    ],
)
def test_two_ways_to_write_a_loss_train_the_same_weights(name, task):
    """Not under FedMD, nor under FedDF after a sigmoid: these take the outputs as they are."""
    rule = PAIRS[name][0]
    assert distance(trained(rule, task), trained(rule, SAME[task])) < 1e-5


def plain_fedavg(sim, loss_of):
    """Rounds of two steps on all examples; ``loss_of(logits, labels)`` is a client's loss."""
    net = sim.initial_model()
    x_P = nn.utils.parameters_to_vector(net.parameters()).detach()
    shares = invariants.examples_of(sim)
    for _ in range(sim.rounds):
        total_P = 0
        for x, y in shares:
            nn.utils.vector_to_parameters(x_P.clone(), net.parameters())
            optimizer = torch.optim.SGD(net.parameters(), 0.2)
            for _ in range(2):
                optimizer.zero_grad()
                loss_of(net(x), y).backward()
                optimizer.step()
            total_P = total_P + len(y) * nn.utils.parameters_to_vector(net.parameters()).detach()
        x_P = total_P / sum(len(y) for _, y in shares)
    return x_P


def shift_and_share(rule, y, classes):
    count = y.bincount(minlength=classes).float()
    if isinstance(rule, R.FedLC):
        return -(count.clamp(min=1e-8) ** -0.25), (count > 0) / (count > 0).sum()
    return count.clamp(min=1e-30).log(), count / count.sum()


FULL = rs.Local(rs.optimizers.SGD(0.2), steps=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "task", "form"),
    [
        (R.FedLC(), "smoothing", "stacked"),
        (R.FedLC(), "torch's smoothing", "loop"),
        (R.FedRoD(), "smoothing", "loop"),
        (R.FedRoD(), "torch's smoothing", "stacked"),
    ],
    ids=repr,
)
def test_smoothing_goes_to_a_clients_own_labels(rule, task, form):
    def loss_of(out, y):
        shift, share = shift_and_share(rule, y, 3)
        target = torch.where(F.one_hot(y, 3).bool(), 0.9 + 0.1 / 3, 0.1 * share)
        return -(target * (out + shift).log_softmax(1)).sum(1).mean()

    sim = experiment(rule, task, local=FULL, execution=rs.Execution(form=form))
    assert distance(weights(sim), plain_fedavg(sim, loss_of)) < 1e-5


@pytest.mark.slow
@pytest.mark.parametrize("rule", [R.FedLC(), R.FedRoD()], ids=repr)
def test_one_output_is_shifted_by_the_difference_of_two_classes(rule):
    def loss_of(out, y):
        shift, _ = shift_and_share(rule, y, 2)
        return F.binary_cross_entropy_with_logits(out[:, 0] + shift[1] - shift[0], y.float())

    sim = experiment(rule, "binary", local=FULL)
    assert distance(weights(sim), plain_fedavg(sim, loss_of)) < 1e-5


def test_a_loss_that_ignores_other_classes_is_refused():
    with pytest.raises(rs.ConfigError, match="end the model with log_softmax"):
        experiment(R.FedLC(), Task(each(nn.NLLLoss))).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "loss"),
    [
        ("log_softmax", F.nll_loss),
        ("sigmoid", F.binary_cross_entropy),
        ("torch's binary", F.binary_cross_entropy_with_logits),
    ],
)
def test_prototypes_predict_what_the_loss_expects(task, loss, tmp_path):
    evaluation = rs.Evaluation(test=0.3, models=("server", "own", "tuned"))
    invariants.assert_measured_networks_are_returned(
        experiment(R.FedProto(), task, evaluation=evaluation), tmp_path, loss
    )
    if task == "log_softmax":
        net = rs.Result.read(tmp_path, experiment(R.FedProto(), task, evaluation=evaluation)).model(client=0)
        torch.testing.assert_close(net(X).exp().sum(1), torch.ones(len(X)))


# ---- features before dropout -------------------------------------------------------------------------------------


class Dropping(nn.Module):
    """``drop(net, z, training)`` lies between a hidden layer and the head."""

    def __init__(self, drop):
        super().__init__()
        self.hidden = nn.Linear(5, 8)
        self.layer = nn.Dropout(0.5)
        self.channels = nn.Dropout1d(0.5)
        self.norm = nn.LayerNorm(8)
        self.head = nn.Linear(8, 3)
        self.drop = drop

    def forward(self, x):
        return self.head(self.drop(self, self.hidden(x)))


DROPS = {
    "layer": lambda net, z: net.layer(z.tanh()),
    "function": lambda net, z: F.dropout(z.tanh(), 0.5, net.training),
    "in place": lambda net, z: F.dropout(z, 0.5, net.training, inplace=True).relu_(),
    "activation after it": lambda net, z: F.relu(net.layer(z)),
    "channels, flattened": lambda net, z: net.channels(z.view(-1, 4, 2)).flatten(1),
    "two, joined": lambda net, z: torch.cat([net.layer(z[:, :4]), F.dropout(z[:, 4:], 0.2, net.training)], 1),
    "normalised after it": lambda net, z: net.norm(net.layer(z)),
    "alpha": lambda net, z: F.alpha_dropout(F.selu(z), 0.3, net.training),
}


def apart_from_evaluation(net, x_B, y_B, frozen, before_dropout):
    z_BD, out_BK = net.features_and_outputs(x_B, before_dropout)
    return (z_BD - frozen.features(x_B)).square().sum(1) + 0 * out_BK.sum(1)


@dataclasses.dataclass(frozen=True)
class Apart(Rule):
    """Its training loss is how far the features of training are from those of evaluation."""

    before_dropout: bool

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(self.update, server.x_P))

    def update(self, cohort, x_P):
        loss = rs.parts.loss(apart_from_evaluation, rs.parts.Frozen(x_P), self.before_dropout)
        return cohort.update(x_P, loss=loss)


WAYS = {
    "loop": {"execution": rs.Execution(form="loop"), "local": rs.Local(rs.optimizers.SGD(0.1), steps=1)},
    "stacked": {
        "execution": rs.Execution(form="stacked"),
        "local": rs.Local(rs.optimizers.SGD(0.1), steps=1),
    },
    "torch": {
        "local": rs.Local(functools.partial(torch.optim.SGD, lr=0.1), steps=1),
        "execution": rs.Execution("own"),
    },
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("drop", "way"),
    [
        *zip(DROPS, itertools.cycle(WAYS)),
        ("layer", "stacked"),
        ("layer", "torch"),
        ("in place", "loop"),
        ("function", "torch"),
    ],
)
def test_features_before_dropout_are_those_of_evaluation(drop, way):
    def apart(before_dropout):
        model = functools.partial(Dropping, DROPS[drop])
        sim = experiment(Apart(before_dropout), "cross-entropy", model=model, rounds=1, **WAYS[way])
        return sim.run(None).metrics["train_loss"].iloc[-1]

    assert apart(True) < 1e-10
    assert apart(False) > 0.1


@pytest.mark.parametrize("way", WAYS)
def test_batch_normalisation_after_dropout_keeps_the_statistics_of_the_dropped_batch(way):
    def error(net, x_B, y_B):
        z_BD, out_BK = net.features_and_outputs(x_B, before_dropout=True)
        weight_D = net.parameters["1.weight"]
        # The head is the identity, so the outputs show which inputs were dropped: those with the least value.
        dropped_BD = 2 * x_B * (out_BK > out_BK.amin(0) + 1e-4)
        var_D = dropped_BD.var(0, correction=0).maximum(x_B.var(0, correction=0))
        wanted_BD = weight_D * (x_B - dropped_BD.mean(0)) / (var_D + 1e-5).sqrt()
        return (z_BD - wanted_BD).square().sum(1)

    class Checking(Rule):
        def round(self, clients, server):
            update = lambda cohort, x_P: cohort.update(x_P, loss=rs.parts.loss(error))
            return server.at(server.x_P + clients.mean(update, server.x_P))

    def network():
        net = nn.Sequential(nn.Dropout(0.5), nn.BatchNorm1d(5), nn.Linear(5, 5, bias=False))
        nn.init.constant_(net[1].weight, 1.5)
        nn.init.eye_(net[2].weight)
        return net

    data = rs.data.Arrays(X.abs() + 1, Y, X, Y)
    sim = experiment(Checking(), "cross-entropy", model=network, data=data, rounds=1, **WAYS[way])
    assert sim.run(None).metrics["train_loss"].iloc[-1] < 1e-9


@pytest.mark.slow
@pytest.mark.parametrize("rule", [R.FedProto(lam=3.0), R.MOON(mu=3.0)], ids=repr)
def test_rules_compare_features_before_dropout_and_the_head_still_gets_it(rule):
    """A head with the dropout inside has the undropped features as its inputs."""

    class Head(nn.Linear):
        def __init__(self):
            super().__init__(8, 3)
            self.dropout = nn.Dropout(0.5)

        def forward(self, input):
            return super().forward(self.dropout(input))

    def ending_with(*end):
        model = lambda: nn.Sequential(nn.Linear(5, 8), nn.Tanh(), *(layer() for layer in end))
        return weights(experiment(rule, "cross-entropy", model=model))

    assert distance(ending_with(nn.Dropout, lambda: nn.Linear(8, 3)), ending_with(Head)) < 1e-6
