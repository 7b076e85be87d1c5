"""ModelLoss: losses that networks compute themselves, for each example."""

import dataclasses

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim.data.augment import crop_and_flip
from raysim.losses import ModelLoss
from tests.support.experiments import same
from tests.support.plain import X, Y, by_hand, data, sim, with_batches


class Judge(nn.Module):
    """Returns scores, and the mean loss of a batch if it gets labels."""

    def __init__(self, dropout=0.0):
        super().__init__()
        self.layer, self.dropout = nn.Linear(6, 3), nn.Dropout(dropout)

    def forward(self, x, labels=None):
        logits = self.layer(self.dropout(x))
        return {"logits": logits} | ({} if labels is None else {"loss": F.cross_entropy(logits, labels)})


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
def test_training_equals_plain_torch(form):
    result = sim(Judge, form=form, loss=ModelLoss()).run(None)
    np.testing.assert_allclose(result.metrics["loss"], by_hand(lambda: nn.Linear(6, 3)), rtol=1e-5)


class Weighted(Judge):
    def forward(self, x, labels):
        return F.cross_entropy(self.layer(x), labels, torch.tensor([1.0, 1.5, 1.0]))


@pytest.mark.slow
def test_the_weight_of_a_rare_class_counts_also_after_resuming(tmp_path):
    y = (Y * 2 % 4).index_fill(0, torch.tensor([7]), 1)
    whole = sim(Weighted, data(X, y), loss=ModelLoss(on_batches=True)).run(None)
    found = sim(Weighted, data(X, y), loss=ModelLoss())
    found.replaced(rounds=1).run(tmp_path)
    assert torch.equal(rs.resume(tmp_path, found).x_P, whole.x_P)


@pytest.mark.slow
def test_dropout_differs_between_examples():
    from raysim._clients.neural_network.checks.trial_training_step import check_and_wrap_network

    network = check_and_wrap_network(
        Judge(0.5), ModelLoss().applied_to(data(torch.ones(60, 6), Y * 0).load())
    )
    network.train(True)
    x_n = torch.cat([torch.ones(20, 6), torch.zeros(20, 1)], 1)
    losses = network.outputs(network.unflatten_parameters(network.initial()), x_n, torch.tensor(5))
    assert len(losses.unique()) > 10
    runs = [with_batches(lambda: Judge(0.5), loss=ModelLoss(), block=block).run(None) for block in (None, 1)]
    torch.testing.assert_close(runs[0].x_P, runs[1].x_P, rtol=1e-4, atol=1e-6)


class Reader(nn.Module):
    """Predicts the next token; with ``shifts`` it shifts its labels, like networks of transformers."""

    def __init__(self, shifts=True):
        super().__init__()
        self.scores, self.shifts = nn.Embedding(9, 9), shifts

    def forward(self, tokens, labels):
        out = self.scores(tokens)
        if self.shifts:
            out, labels = out[:, :-1], labels[:, 1:]
        return F.cross_entropy(out.flatten(0, 1), labels.flatten(), ignore_index=-100), out


TOKENS = torch.randint(0, 9, (60, 7), generator=torch.Generator().manual_seed(2))


def test_ignored_tokens():
    labels = TOKENS.clone()
    for i in range(60):
        labels[i, 3 + i % 5 :] = -100
    x = {"tokens": TOKENS, "labels": labels}
    result = sim(Reader, rs.data.Arrays(x, TOKENS, x, TOKENS), loss=ModelLoss(), rounds=1).run(None)
    torch.manual_seed(3)
    net = Reader()
    with torch.no_grad():
        assert result.metrics["loss"].iloc[0] == pytest.approx(net(TOKENS, labels)[0].item(), rel=1e-5)


class Viewer(nn.Module):
    """Classifies tokens, like BERT, and calls ``view`` on its inputs."""

    def __init__(self):
        super().__init__()
        self.scores = nn.Embedding(9, 3)

    def forward(self, tokens, mask, labels=None):
        logits = self.scores(tokens) * mask.unsqueeze(-1)
        if labels is None:
            return {"logits": logits}
        return {"loss": F.cross_entropy(logits.view(-1, 3), labels.view(-1)), "logits": logits}


@pytest.mark.slow
@pytest.mark.parametrize("hidden", [0, 3])
@pytest.mark.parametrize("among_inputs", [True, False])
def test_labels_of_tokens_as_targets_or_inputs(among_inputs, hidden):
    labels = TOKENS % 3
    for i in range(60):
        labels[i, : hidden * (i % 2)] = -100
    x = {"tokens": TOKENS, "mask": torch.ones_like(TOKENS)}
    given = (x | {"labels": labels}, TOKENS[:, 0]) if among_inputs else (x, labels)
    result = sim(Viewer, rs.data.Arrays(*given, *given), loss=ModelLoss(), rounds=3).run(None)
    torch.manual_seed(3)
    net = Viewer()
    with torch.no_grad():
        mean = F.cross_entropy(net(**x)["logits"].mT, labels).item()
    assert result.metrics["loss"].iloc[0] == pytest.approx(mean, rel=1e-5)
    assert result.metrics["loss"].is_monotonic_decreasing
    if not among_inputs:  # the data's own loss is the same
        plain = sim(Viewer, rs.data.Arrays(*given, *given), rounds=3).run(None)
        np.testing.assert_allclose(plain.metrics["loss"], result.metrics["loss"], rtol=1e-4)
        scored = sim(
            Viewer,
            rs.data.Arrays(*given, *given),
            rounds=1,
            evaluation=rs.Evaluation(metrics=[rs.metrics.Perplexity()]),
        )
        assert scored.run(None).metrics["perplexity"].iloc[0] == pytest.approx(np.exp(mean), rel=1e-5)


@pytest.mark.slow
def test_text_generation_with_transformers():
    transformers = pytest.importorskip("transformers")
    config = transformers.T5Config(
        vocab_size=9,
        d_model=8,
        d_kv=4,
        d_ff=8,
        num_layers=1,
        num_heads=2,
        decoder_start_token_id=0,
        dropout_rate=0.0,
    )
    net = transformers.T5ForConditionalGeneration(config).eval()
    given = ({"input_ids": TOKENS, "attention_mask": torch.ones_like(TOKENS)}, TOKENS[:, :4].contiguous())
    result = sim(lambda: net, rs.data.Arrays(*given, *given), loss=ModelLoss(), rounds=1).run(None)
    with torch.no_grad():
        expected = net(**given[0], labels=given[1]).loss.item()
    assert result.metrics["loss"].iloc[0] == pytest.approx(expected, rel=1e-4)


def test_an_example_with_ignored_labels_only():
    labels = TOKENS.clone()
    labels[5, 1:] = -100  # the network skips the first one
    x = {"tokens": TOKENS, "labels": labels}
    with pytest.raises(rs.ConfigError, match="Example 5 of x_train"):
        sim(Reader, rs.data.Arrays(x, TOKENS, x, TOKENS), loss=ModelLoss()).run(None)


@pytest.mark.slow
def test_networks_that_shift_next_tokens_again():
    text = data(TOKENS[:, :-1], TOKENS[:, 1:])
    labels = TOKENS[:, 1:].clone()
    labels[:, :2] = -100  # of a prompt
    among_inputs = data({"labels": labels, "tokens": TOKENS[:, :-1]})
    for arrays in (text, among_inputs):
        with pytest.raises(rs.ConfigError, match="shifts"):
            sim(Reader, arrays, loss=ModelLoss()).run(None)
    assert same(*(sim(lambda: Reader(False), text, loss=ModelLoss()).run(None) for _ in range(2)))


class Branches(Judge):
    def forward(self, x, labels):
        return {"loss": F.cross_entropy(self.layer(x), labels) * (2 if x.sum() > 0 else 1)}


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda: nn.Linear(6, 3), r"forward\(self, x, labels\)"),
        (lambda: Silent(), "logits"),
        (lambda: Normalised(), "'norm'"),
    ],
)
def test_unsupported_networks(build, message):
    with pytest.raises(rs.ConfigError, match=message):
        sim(build, loss=ModelLoss()).run(None)


def test_a_network_that_vmap_cannot_call_trains_in_plain_copies():
    with pytest.warns(UserWarning, match="vmap.*plain copies"):
        result = sim(Branches, loss=ModelLoss()).run(None)
    net = result.model()
    each = [net(x, y)["loss"].item() for x, y in zip(X.split(1), Y.split(1), strict=True)]
    assert result.metrics["loss"].iloc[-1] == pytest.approx(np.mean(each), rel=1e-5)


class Normalised(Judge):
    def __init__(self):
        super().__init__()
        self.norm = nn.BatchNorm1d(6)

    def forward(self, x, labels=None):
        return super().forward(self.norm(x), labels)


class Silent(Judge):
    def forward(self, x, labels):
        return super().forward(x)


def test_label_flips_are_refused():
    uplink = (rs.attacks.LabelFlip(hostile=0.5),)
    with pytest.raises(rs.ConfigError, match="labels"):
        sim(Judge, data(X, Y), loss=ModelLoss(), uplink=uplink).run(None)


def test_augmentation():
    class Images(Judge):
        def forward(self, x, labels=None):
            return super().forward(x.mean((1, 2)), labels)

    images = torch.randn(60, 1, 5, 6, generator=torch.Generator().manual_seed(1))
    augmented = dataclasses.replace(data(images).load(), augment=crop_and_flip)
    runs = [
        with_batches(lambda: Images(), data=lambda: augmented, loss=loss).run(None)
        for loss in (None, ModelLoss())
    ]
    torch.testing.assert_close(runs[0].x_P, runs[1].x_P, rtol=1e-4, atol=1e-6)


@pytest.mark.slow
def test_parts_that_need_scores(tmp_path):
    with pytest.raises(rs.ConfigError, match=r"MLP .*ModelLoss"):
        sim(Judge, loss=ModelLoss()).replaced(model=rs.models.MLP()).run(None)
    with pytest.raises(rs.ConfigError, match="Tabular"):
        sim(Judge, loss=ModelLoss()).replaced(model=rs.models.Tabular()).run(None)
    with pytest.raises(rs.ConfigError, match="MacroF1"):
        sim(Judge, loss=ModelLoss(), evaluation=rs.Evaluation(metrics=[rs.metrics.MacroF1()])).run(None)
    with pytest.raises(rs.ConfigError, match=r"ClassWeights\.loss"):
        rs.losses.ClassWeights(loss=ModelLoss())
    np.save(tmp_path / "x.npy", X.numpy())
    with pytest.raises(rs.ConfigError, match="on disk"):
        sim(Judge, data(np.load(tmp_path / "x.npy", mmap_mode="r")), loss=ModelLoss()).run(None)


class Centres(nn.Module):
    """Softmax over distances to trained class centres."""

    def __init__(self):
        super().__init__()
        self.centre = nn.Parameter(torch.eye(3, 6))

    def forward(self, out, y):
        return F.cross_entropy(-torch.cdist(out, self.centre), y, reduction="none")


class MovingCentres(nn.Module):
    """Centres that follow the outputs without gradients."""

    def __init__(self):
        super().__init__()
        self.register_buffer("centre", torch.zeros(6))

    def forward(self, out, y):
        self.centre = 0.9 * self.centre + 0.1 * out.detach().mean(0)
        return (out - self.centre.clone()).square().sum(1) * 0 + F.cross_entropy(out, y, reduction="none")


class WithCentres(nn.Module):
    def __init__(self):
        super().__init__()
        self.net, self.loss = nn.Linear(6, 6), Centres()

    def forward(self, x, labels):
        return self.loss(self.net(x), labels).mean()


@pytest.mark.slow
def test_losses_with_weights_must_be_part_of_the_network():
    criterion = Centres()
    for loss in (criterion, lambda out, y: criterion(out, y)):
        with pytest.raises(rs.ConfigError, match="ModelLoss"):
            sim(lambda: nn.Linear(6, 6), loss=loss).run(None)
    with pytest.raises(rs.ConfigError, match="batch to batch"):
        sim(lambda: nn.Linear(6, 6), loss=MovingCentres()).run(None)
    criterion.requires_grad_(False)
    frozen = sim(lambda: nn.Linear(6, 6), loss=criterion).run(None)
    learnt = sim(WithCentres, loss=ModelLoss()).run(None)
    assert frozen.metrics["loss"].iloc[0] == pytest.approx(learnt.metrics["loss"].iloc[0], rel=1e-5)
    assert learnt.metrics["loss"].iloc[-1] < frozen.metrics["loss"].iloc[-1]
    assert not torch.equal(learnt.model().loss.centre, torch.eye(3, 6))
