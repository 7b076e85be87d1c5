"""Networks, losses and data that fit train as in plain torch; others are refused before training."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.neural_network.checks.trial_training_step import check_and_wrap_network
from raysim._clients.worker import ClientError
from raysim._coordinator.launch import resume
from raysim._core.interfaces import Dataset, Loss
from raysim._core.losses import CrossEntropy, SquaredError
from raysim._core.plugin import ConfigError
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import same
from tests.support.plain import Calling, X, Y, assert_as_in_torch, assert_refused, by_hand, data, made, sim

PRICES = X @ torch.arange(1.0, 7.0)
BACKENDS = ["auto", "loop", "stacked"]


def linear(outputs=3):
    return lambda: nn.Sequential(nn.Linear(6, outputs))


def through(change, outputs=3):
    """Return a factory of networks that apply a function to the output of a linear layer."""
    return lambda: Calling(lambda layers, x: change(layers[0](x)), nn.Linear(6, outputs))


def half_squared(out, y):
    return 0.5 * (out.flatten() - y).square().mean()


# ---- targets -------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("form", [*BACKENDS, "inplace"])
def test_outputs_and_targets_of_shape_n_train_as_in_torch(form):
    build = linear(1) if form == "inplace" else through(lambda out: out.squeeze(-1), 1)
    assert_as_in_torch(build, X, PRICES, half_squared, form=form)


def test_squared_error_does_not_broadcast():
    out, y = torch.randn(4), torch.randn(4)
    expected = 0.5 * (out - y).square()
    for o in (out, out[:, None]):
        for t in (y, y[:, None]):
            torch.testing.assert_close(SquaredError().per_example(o, t), expected)
    for o, t in (
        (out[:, None], torch.randn(4, 3)),
        (torch.randn(4, 3), y[:, None]),
        (out[:1], y),
        (out[0], y[:1]),
    ):
        with pytest.raises(ConfigError, match=r"SquaredError .*shape"):
            SquaredError().per_example(o, t)
    with pytest.raises(ConfigError, match="got outputs"):
        SquaredError().with_gradient(torch.randn(2, 1, 4), torch.randn(2, 4, 3))


@pytest.mark.parametrize("form", BACKENDS)
def test_squeeze_on_a_batch_of_one_example_is_refused(form):
    """squeeze() keeps the axis of two examples, but removes that of one."""
    flat = data(X[:58], PRICES[:58])
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), epochs=1, batch_size=1)
    run = sim(through(lambda out: out.squeeze(), 1), flat, form=form).replaced(
        local=local, partition=rs.partitions.IID(2)
    )
    with pytest.raises((ConfigError, ClientError), match=r"got outputs \[\] for targets \[1, 1\]"):
        run.run(None)


@pytest.mark.parametrize(
    ("build", "y", "says"),
    [
        (linear(3), PRICES, r"\[\d+, 3\].*\[\d+, 1\]"),
        (linear(3), Y.float(), r"np\.int64"),
        (linear(1), torch.randn(60, 2), "2 outputs"),
        (through(lambda o: o.squeeze(-1), 1), torch.randn(60, 2), "2 outputs"),
        (through(lambda o: o[:, None]), torch.randn(60, 3), r"as \[\d+, 3\]"),
    ],
)
def test_outputs_that_do_not_fit_the_targets_are_refused(build, y, says):
    assert_refused(says, build, data(X, y))


# ---- scores --------------------------------------------------------------------------------------------------


@dataclass
class Output:
    logits: torch.Tensor


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "says"),
    [
        (through(lambda o: (o.argmax(1),)), "tuple of 1"),
        (through(lambda o: {"a": o, "h": o}), r"'a' \[\d+, 3\] and 'h'.*output='a'\)"),
        (through(lambda o: [o, o]), r"list of 2.*Custom\(factory, output=0\)"),
        (through(lambda o: {"logits": 1.0}), "dict with logits"),
        (through(lambda o: None), "NoneType.*'return'"),
        (through(lambda o: o.argmax(1)), r"int64 \[\d+\].*argmax"),
        (through(lambda o: o > 0), "bool"),
        (through(torch.fft.fft), "complex64"),
        (through(lambda o: o.mean()), r"\[8, \.\.\.\].*\[\]"),
        (through(lambda o: o.T), r"x\.flatten\(1\)"),
        (linear(2), "2 logits.*up to 2.*3 outputs"),
        (through(lambda o: o.squeeze(-1), 1), "two outputs"),
        (through(lambda o: o[:, :, None, None]), r"x\.flatten\(1\)"),
        (through(torch.Tensor.detach), r"no trainable parameter.*detach\(\)"),
        (through(lambda o: torch.tensor(o.tolist())), "no trainable parameter"),
        (
            lambda: nn.Sequential(nn.Linear(6, 4), nn.ReLU(), nn.Linear(5, 3)),
            r"layer '2' \(Linear\): RuntimeError: .*mat1",
        ),
        (lambda: nn.Sequential(nn.Embedding(5, 2), nn.Flatten(), nn.Linear(12, 3)), r"np\.int64"),
        (lambda: Calling(lambda layers, x: x + undefined, nn.Linear(6, 3)), "NameError: name 'undefined'"),  # noqa: F821
    ],
)
def test_invalid_outputs_are_refused(build, says):
    assert_refused(says, build)


class Named(NamedTuple):
    h: torch.Tensor
    scores: torch.Tensor


RETURNED = {
    "tuple": lambda o: (o,),
    "state beside it": lambda o: (o, (o, o), 0.5),
    "hidden layer": lambda o: {"hidden": o[:, :2], "out": o},
    "logits": lambda o: {"hidden": o, "logits": o},
    "object": Output,
    "names": lambda o: Named(o.exp()[:, :1], o),
}


@pytest.mark.slow
@pytest.mark.parametrize(("form", "kind"), in_turn(["loop", "stacked"], RETURNED))
def test_the_scores_are_found_among_several_outputs(kind, form):
    result = sim(through(RETURNED[kind]), form=form).run(None)
    np.testing.assert_allclose(result.metrics["loss"], by_hand(linear()), rtol=1e-5)


@pytest.mark.slow
def test_output_selects_the_scores_also_in_a_resumed_run(tmp_path):
    build = through(lambda o: {"far": o * 0, "near": o})
    given = lambda output: rs.models.Custom(made(build), output=output)
    whole = sim(build).replaced(model=given("near")).run(None)
    np.testing.assert_allclose(whole.metrics["loss"], by_hand(linear()), rtol=1e-5)
    sim(build, rounds=1).replaced(model=given("near")).run(tmp_path / "run")
    assert same(resume(tmp_path / "run", sim(build).replaced(model=given("near"))), whole)
    with pytest.raises(ConfigError, match=r"'nearest'.*far, near"):
        sim(build).replaced(model=given("nearest")).run(None)


def test_a_network_with_more_outputs_in_training():
    """GoogLeNet, for example, returns auxiliary scores in training only."""
    result = sim(lambda: More(nn.Linear(6, 3))).run(None)
    np.testing.assert_allclose(result.metrics["loss"], by_hand(linear()), rtol=1e-5)


class More(nn.Module):
    def __init__(self, layer):
        super().__init__()
        self.layers = nn.ModuleList([layer])

    def forward(self, x):
        out = self.layers[0](x)
        return {"aux": out[:, :1], "out": out} if self.training else out


def test_more_scores_than_labels_train_as_in_torch():
    assert_as_in_torch(linear(5))


def test_a_label_that_is_only_in_the_test_set_needs_a_score():
    test = Y[:10].clone()
    test[3] = 4
    assert_refused("labels go up to 4", linear(3), rs.data.Arrays(X, Y, X[:10], test))


def test_a_wrong_number_of_channels_names_the_convolution():
    images = torch.zeros(60, 1, 8, 8)
    build = lambda: Calling(lambda layers, x: layers[0](x).flatten(1), nn.Conv2d(3, 1, 3))
    says = r"float32 \[\d+, 1, 8, 8\].*layer 'layers.0' \(Conv2d\).*3 channels"
    assert_refused(says, build, data(images))


def test_tokens_beyond_the_embedding_are_found_in_any_example():
    tokens = torch.zeros(60, 6, dtype=torch.int64)
    tokens[41, 3] = 9
    build = lambda rows: lambda: nn.Sequential(nn.Embedding(rows, 2), nn.Flatten(), nn.Linear(12, 3))
    says = r"layer '0' \(Embedding\).*tokens from 0 to 9.*needs 10 rows"
    assert_refused(says, build(5), data(tokens))
    assert_as_in_torch(build(10), tokens)


def test_a_data_set_may_lack_a_test_set_or_have_larger_test_images():
    x, y, fields = X.numpy(), Y.numpy(), {"loss": CrossEntropy(), "outputs": 3}
    check_and_wrap_network(linear()(), Dataset(x, y, x[:0], y[:0], **fields))
    pooled = Calling(lambda layers, x: layers[0](x).mean((2, 3)), nn.Conv2d(1, 3, 3))
    small, large = (np.zeros((60, 1, size, size), np.float32) for size in (8, 12))
    check_and_wrap_network(pooled, Dataset(small, y, large, y, **fields))


# ---- which axis is the classes -------------------------------------------------------------------------------

TOKENS = torch.randint(0, 9, (60, 9), generator=torch.Generator().manual_seed(5))
TOKENS[0, 0] = 8


def along_positions(layer, h):
    return layer(h.transpose(1, 2)).transpose(1, 2)


MIXINGS = {  # what is between the embedding and the scores, and how it is called
    "lstm": (lambda: nn.LSTM(6, 6, batch_first=True), lambda layer, h: layer(h)[0]),
    "both ways": (lambda: nn.LSTM(6, 3, batch_first=True, bidirectional=True), lambda layer, h: layer(h)[0]),
    "window": (lambda: nn.Conv1d(6, 6, 3, padding=1), along_positions),
    "places": (lambda: nn.ParameterList([torch.randn(9, 6)]), lambda places, h: h + places[0]),
    "none": (nn.Identity, nn.Identity.__call__),
    "mixer": (lambda: nn.Linear(9, 9), along_positions),
}


class Reader(nn.Module):
    """An embedding, a layer that mixes positions, and scores; ``turned`` as torch's own cross-entropy takes them."""

    def __init__(self, kind, turned=False):
        super().__init__()
        mixing, self.mix = MIXINGS[kind]
        self.embedding, self.mixing, self.scores = nn.Embedding(9, 6), mixing(), nn.Linear(6, 9)
        self.turned = turned

    def forward(self, x):
        out = self.scores(self.mix(self.mixing, self.embedding(x)))
        return out.transpose(1, 2) if self.turned else out


@pytest.mark.parametrize("kind", MIXINGS)
def test_classes_before_positions_are_refused_even_if_both_are_equally_long(kind):
    arrays = data(TOKENS, TOKENS).load()
    torch.manual_seed(0)
    check_and_wrap_network(Reader(kind), arrays)
    if kind != "mixer":  # whose layer over positions looks like one over classes, and is let through
        with pytest.raises(ConfigError, match=r"9.*out\.transpose\(1, 2\)"):
            check_and_wrap_network(Reader(kind, turned=True), arrays)


def test_classes_before_positions_are_refused_by_their_shape():
    short = data(TOKENS[:, :-1], TOKENS[:, 1:]).load()
    check_and_wrap_network(Reader("none"), short)
    with pytest.raises(ConfigError, match=r"out\.transpose\(1, 2\)"):
        check_and_wrap_network(Reader("none", turned=True), short)
    flat = Calling(lambda layers, x: layers[0](x).flatten(0, 1), Reader("none"))
    with pytest.raises(ConfigError, match=r"x\.flatten\(1\)"):
        check_and_wrap_network(flat, short)
    last = Calling(lambda layers, x: layers[0](x)[:, -1], Reader("none"))
    with pytest.raises(ConfigError, match="every position"):
        check_and_wrap_network(last, short)


# ---- losses --------------------------------------------------------------------------------------------------


def each(out, y):
    return F.cross_entropy(out, y, reduction="none")


MIXES = 'reduction="none"'
FINE = {"fine": each, "float64": lambda out, y: each(out.double(), y)}
WRONG = {
    "scalar": (F.cross_entropy, r'\[\].*reduction="none"'),
    "sum": (lambda out, y: F.cross_entropy(out, y, reduction="sum"), r'reduction="none"'),
    "column": (lambda out, y: each(out, y)[:, None], r"\[8, 1\]"),
    "matrix": (lambda out, y: F.log_softmax(out, -1), r"\[8, 3\]"),
    "divided": (lambda out, y: each(out, y) / len(y), MIXES),
    "normalised": (lambda out, y: each(out, y) / each(out, y).sum(), MIXES),
    "centred": (lambda out, y: (each(out, y) - F.cross_entropy(out, y)).square(), MIXES),
    "by place": (lambda out, y: each(out, y) * torch.arange(1, len(y) + 1), MIXES),
    "number": (lambda out, y: 0.5, "float"),
    "nothing": (lambda out, y: None, "NoneType.*'return loss'"),
    "counted": (lambda out, y: (out.argmax(1) != y).long(), r"int64 \[8\]"),
    "detached": (lambda out, y: each(out, y).detach(), "no trainable parameter"),
    "broken": (lambda out, y: each(out, y.float()), "Own.*float32"),
}


@dataclass(frozen=True)
class Own(Loss):
    """A user's cross-entropy."""

    kind: str

    def per_example(self, out, y):
        return (FINE.get(self.kind) or WRONG[self.kind][0])(out, y)


@pytest.mark.slow
@pytest.mark.parametrize("kind", WRONG)
def test_losses_that_are_not_one_number_per_example_are_refused(kind):
    assert_refused(WRONG[kind][1], linear(), data(loss=Own(kind)))


@pytest.mark.slow
@pytest.mark.parametrize(("form", "kind"), in_turn(BACKENDS, FINE))
def test_own_losses_train_as_in_torch(kind, form):
    assert_as_in_torch(linear(), given=Own(kind), form=form)


@dataclass(frozen=True)
class Mean(Loss):
    """The mean squared error for targets [n, 1]."""

    outputs_per_class = False

    def per_example(self, out, y):
        return (out - y).square().mean(-1)


@pytest.mark.parametrize("zero", [False, True])
def test_an_own_loss_that_broadcasts_is_refused(zero):
    def build():
        net = through(lambda out: out.squeeze(-1), 1)()
        if zero:  # all outputs are equal at first, and so is what the loss makes of any of them
            for p in net.parameters():
                nn.init.zeros_(p)
        return net

    assert_refused(r"\[n, outputs\]", build, data(X, PRICES, loss=Mean()))


def test_an_own_loss_of_columns_trains_as_in_torch():
    mean = lambda out, y: (out.flatten() - y).square().mean()
    assert_as_in_torch(linear(1), X, PRICES, mean, given=Mean())


@dataclass(frozen=True)
class Smoothed(CrossEntropy):
    """A subclass that overrides the loss but not its gradient."""

    def per_example(self, out, y):
        return F.cross_entropy(out, y, reduction="none", label_smoothing=0.5)


@pytest.mark.slow
@pytest.mark.parametrize("form", BACKENDS)
def test_a_subclass_with_another_loss_does_not_use_the_old_gradient(form):
    smooth = lambda out, y: F.cross_entropy(out, y, label_smoothing=0.5)
    assert_as_in_torch(linear(), loss=smooth, given=Smoothed(), form=form)


@pytest.mark.parametrize(
    ("hits", "says"), [(lambda r: r.float().mean(), r"float32 \[\]"), (lambda r: 0.5, "float")]
)
def test_hits_are_one_number_per_example(hits, says):
    class Hitting(CrossEntropy):
        def hits(self, out, y):
            return hits(out.argmax(1) == y)

    assert_refused(rf"Hitting\.hits.*{says}", linear(), data(loss=Hitting()))


# ---- rules ---------------------------------------------------------------------------------------------------


AFTER = {
    "nothing": (
        lambda server: None,
        r"Returning\.round must return the server after the round, got None.*return server\.at",
    ),
    "vector": (lambda server: server.x_P, "must return the server after the round, got tensor"),
    "short": (
        lambda server: server.at(server.x_P[:3]),
        r"float32 \[21\], got float32 \[3\]",
    ),
    "double": (lambda server: server.at(server.x_P.double()), r"got float64 \[21\]"),
    "array": (lambda server: server.at(server.x_P.numpy()), "got array"),
}


@dataclass(frozen=True)
class Returning(rs.rules.Averaging):
    kind: str = ""

    def round(self, clients, server):
        return AFTER[self.kind][0](server)


@pytest.mark.parametrize("kind", AFTER)
def test_a_round_returns_the_server(kind):
    assert_refused(AFTER[kind][1], linear(), rule=Returning(kind=kind))


ROWS = {
    "nothing": (
        lambda rows_CP: None,
        "The client function sent must return float32 rows .*, got NoneType. End it with 'return rows'",
    ),
    "one": (lambda rows_CP: rows_CP[0], r"got float32 \[21\]"),
    "fewer": (lambda rows_CP: rows_CP[:-1], r"got float32 \[3, 21\]"),
    "double": (torch.Tensor.double, r"got float64 \[4, 21\]"),
}


@dataclass(frozen=True)
class Sending(rs.rules.Averaging):
    kind: str = ""

    def round(self, clients, server):
        def sent(cohort, x_P):
            return ROWS[self.kind][0](cohort.train(x_P))

        return server.at(clients.mean(sent, server.x_P))


@pytest.mark.slow
@pytest.mark.parametrize("uplink", [(), (rs.compressors.TopK(0.5),)])
@pytest.mark.parametrize("kind", ROWS)
def test_a_client_function_returns_a_row_per_client(kind, uplink):
    with pytest.raises((ConfigError, ClientError), match=ROWS[kind][1]):
        sim(linear(), rule=Sending(kind=kind), uplink=uplink).run(None)
