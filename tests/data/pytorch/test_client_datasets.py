"""A data set for each client: in a list, in a mapping, or from a function that is called when it is needed."""

import collections
import dataclasses
import textwrap

import numpy as np
import pytest
import torch
from PIL import Image
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, Subset, SubsetRandomSampler, TensorDataset

import raysim as rs
from raysim._clients.neural_network.pack_multiple_inputs import unpack
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim.data import TorchDataset
from raysim.data.pytorch import client_datasets, lazy_rows
from tests.data.pytorch.dataset_experiments import LOCAL, SETS, TEST, Mapped, experiment, of_client, weights


def assert_same_data(one, other):
    (a, a_shards), (b, b_shards) = experiment(one).load(), experiment(other).load()
    for name in ("x_train", "y_train", "x_test", "y_test"):
        np.testing.assert_array_equal(getattr(a, name)[:], getattr(b, name)[:], strict=True)
    np.testing.assert_array_equal(a_shards.start_N, b_shards.start_N)


@pytest.mark.parametrize("data", [TorchDataset(SETS, TEST), TorchDataset(of_client, TEST, clients=6)])
def test_a_round_is_that_of_plain_pytorch(data):
    sim = experiment(data, rounds=1, local=dataclasses.replace(LOCAL, steps=1, batch_size=None))
    net = sim.initial_model()
    x, y = (torch.cat(parts) for parts in zip(*(own.tensors for own in SETS), strict=True))
    functional.cross_entropy(net(x), y).backward()
    wanted = torch.cat([(p - 0.1 * p.grad).detach().flatten() for p in net.parameters()])
    torch.testing.assert_close(weights(sim.run(None)), wanted)


@pytest.mark.slow
@pytest.mark.parametrize(
    "made",
    [
        lambda own: list(own),
        lambda own: [[x.tolist(), int(y)] for x, y in own],
        lambda own: Subset(own, range(len(own))),
        lambda own: DataLoader(own, batch_size=3, shuffle=True),
        lambda own: DataLoader([*own, *TEST], sampler=SubsetRandomSampler(range(len(own)))),
        lambda own: Mapped(own, lambda x, y: {"img": x, "name": "a word", "label": y}),
    ],
)
@pytest.mark.parametrize("clients", [2, 4, 6])  # two pairs and four arrays mean something else
def test_kinds_of_data_sets(made, clients):
    assert_same_data([made(own) for own in SETS[:clients]], SETS[:clients])


def test_data_sets_of_hugging_face():
    datasets = pytest.importorskip("datasets")
    sets = [
        datasets.Dataset.from_dict({"f": s.tensors[0].numpy(), "label": s.tensors[1].numpy()}) for s in SETS
    ]
    assert_same_data(sets, SETS)
    assert_same_data([own.with_format("torch") for own in sets], SETS)
    with pytest.raises(ConfigError, match=r"TorchDataset\(train, test\)"):
        experiment(datasets.DatasetDict(train=sets[0], test=sets[1]))


def test_arrays_written_as_lists_are_still_arrays():
    rows = [(0.0, 1.0), (1.0, 0.0), (2.0, 2.0)]
    for data in (
        [rows] * 4,
        [[rows, rows], [rows, rows]],
        dict.fromkeys(["x_train", "y_train", "x_test", "y_test"], rows),
    ):
        assert isinstance(experiment(data).data, rs.data.Arrays)


def test_clients_keep_their_names_and_order():
    named = {"zoe": SETS[1], "ann": SETS[0], "bob": SETS[2]}
    for data in (TorchDataset(named, TEST), TorchDataset(named.get, TEST, clients=list(named))):
        table = (
            experiment(data, rounds=1, evaluation=rs.Evaluation(test=0.1))
            .run(None)
            .clients.query("round == 1")
        )
        assert list(zip(table.name, table.examples, strict=True)) == [("zoe", 10), ("ann", 9), ("bob", 11)]


def test_keys_of_dictionaries():
    item = lambda i: {"input_ids": [i, 7], "attention_mask": [1, i % 2], "labels": i % 2}
    data = TorchDataset([item(i) for i in range(4)], [item(0)]).load()
    inputs = unpack(torch.from_numpy(data.x_train), data.inputs)
    assert inputs["attention_mask"].tolist() == [[1, i % 2] for i in range(4)]
    assert (list(inputs), data.y_train.tolist()) == (["input_ids", "attention_mask"], [0, 1, 0, 1])
    rows = [{"img": [0.5, i], "fine": i, "coarse": i % 2} for i in range(4)]
    assert TorchDataset(rows, rows, x="img", y="coarse").load().y_train.tolist() == [0, 1, 0, 1]
    for fields, message in (
        ({}, "y=..."),
        ({"y": "fine"}, "x=..."),
        ({"x": "image", "y": "fine"}, "keys image"),
    ):
        with pytest.raises(DataError, match=message):
            TorchDataset(rows, rows, **fields).load()


class Counts(nn.Module):
    """Computes its own loss, with the labels shifted by one, as language models of transformers do."""

    def __init__(self):
        super().__init__()
        self.table = nn.Embedding(9, 9)

    def forward(self, input_ids, attention_mask, labels):
        return functional.cross_entropy(self.table(input_ids)[:, :-1].flatten(0, 1), labels[:, 1:].flatten())


def test_labels_that_repeat_the_tokens_need_the_loss_of_the_network():
    tokens = lambda i: (torch.arange(4) * (i + 1) + 5) % 9
    text = lambda c: [
        {"input_ids": tokens(c + i), "attention_mask": [1] * 4, "labels": tokens(c + i)} for i in range(6)
    ]
    sims = [
        experiment(data, model=Counts)
        for data in ([text(c) for c in range(3)], TorchDataset(text, clients=3))
    ]
    with pytest.raises(DataError, match="ModelLoss"):
        sims[0].load()
    assert torch.equal(*(weights(sim.replaced(loss=rs.losses.ModelLoss()).run(None)) for sim in sims))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (lambda: (SETS[0], TEST), "training and a test set"),
        (lambda: of_client, r"TorchDataset\(of_client, clients="),
        (lambda: [SETS[0], []], r"train\[1\] has no items"),
        (lambda: [DataLoader(own, collate_fn=list) for own in SETS], r"train\[0\] is a DataLoader"),
        (
            lambda: [SETS[0], TensorDataset(torch.zeros(3, 4), torch.zeros(3).long())],
            r"of train\[1\] has .*\[4\]",
        ),
        (lambda: TorchDataset(SETS, clients=6), "leave TorchDataset.clients out"),
        (lambda: TorchDataset(SETS, sizes=10), "needs a function"),
        (lambda: TorchDataset(SETS, 1.0), "between 0 and 1"),
        (lambda: TorchDataset(of_client), "number of clients"),
        (lambda: TorchDataset(of_client, clients=["a", "a"]), "different ids"),
        (lambda: TorchDataset(of_client, clients=3, sizes=[10, 11]), "2 numbers for 3 clients"),
        (lambda: TorchDataset(of_client, clients=3, sizes=10), r"train\(1\) has 11 items, but 10"),
        (lambda: TorchDataset(lambda c: (DataLoader(TEST),) * 2, clients=3), "must be one Dataset"),
        (lambda: TorchDataset(lambda c: None, clients=3), r"train\(0\) must be a Dataset"),
        (lambda: rs.data.Digits(), "Set Simulation.partition"),
    ],
)
def test_refusals(data, message):
    with pytest.raises((ConfigError, DataError), match=message):
        experiment(data()).load()


# ---- read when needed ------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked", "inplace", "fused"])
@pytest.mark.parametrize("target", [lambda x, y: (x, y), lambda x, y: (x.double(), float(x[0]))])
def test_a_function_gives_the_bits_of_a_list(form, target):
    make = lambda client: Mapped(of_client(client), target)
    both = [make(c) for c in range(6)], TorchDataset(make, clients=6)
    results = [experiment(data, cohort=4, execution=rs.Execution(form=form)).run(None) for data in both]
    assert torch.equal(*map(weights, results))
    assert results[0].metrics.loss.tolist() == results[1].metrics.loss.tolist()


@pytest.mark.slow
@pytest.mark.parametrize("clients", [None, 3])
@pytest.mark.parametrize("keep", [(), ("*.bias",)])
def test_held_out_parts(clients, keep):
    make = lambda client: Mapped(
        of_client(client), lambda x, y: (x, x[0])
    )  # labels would stratify a list's parts
    error = rs.metrics.OwnMetric(lambda out, y: (out - y).abs().mean(), better="min", name="error")
    evaluation = rs.Evaluation(validation=0.2, test=0.2, unseen=0.25, clients=clients, metrics=[error])
    both = [make(c) for c in range(8)], TorchDataset(make, clients=8)
    listed, lazy = (experiment(data, evaluation=evaluation, keep=keep).run(None) for data in both)
    assert list(lazy.clients) == list(listed.clients)
    np.testing.assert_allclose(lazy.clients.astype(float), listed.clients.astype(float), rtol=1e-5)
    np.testing.assert_array_equal(lazy.metrics.val_error, listed.metrics.val_error)


def test_images_and_words_are_converted_as_in_a_list():
    image = lambda x: Image.fromarray((x.abs() * 60).byte().repeat(18).view(6, 5, 3).numpy())
    make = lambda client: Mapped(of_client(client), lambda x, y: {"img": image(x), "label": "cba"[y]})
    assert_same_data(TorchDataset(make, clients=6), [make(c) for c in range(6)])


def test_only_clients_that_train_or_are_measured_are_read(monkeypatch):
    monkeypatch.setattr(client_datasets, "OPEN_SETS", 20)
    read, alive = set(), collections.Counter()

    class Own(Mapped):
        def __init__(self, client):
            super().__init__(TEST, lambda *item: read.add(client) or item)
            alive.update(now=1, ever=1)
            alive["most"] = max(alive["most"], alive["now"])

        def __del__(self):
            alive["now"] -= 1

    data = TorchDataset(Own, TEST, clients=20_000, sizes=len(TEST))
    experiment(data, cohort=10, evaluation=rs.Evaluation(test=0.2, clients=5)).run(None)
    assert 30 <= len(read) < 150
    assert alive["ever"] < 400
    assert alive["most"] <= 22


def test_the_test_set_has_a_limit(monkeypatch):
    monkeypatch.setattr(lazy_rows, "TESTS", 20)
    data = TorchDataset(lambda client: TEST, 0.25, clients=100).load()
    assert (len(data.y_test), len(data.y_train)) == (21, 100 * 13 - 21)
    assert len(TorchDataset(of_client, lambda client: TEST, clients=100).load().y_test) == 26


@pytest.mark.parametrize(
    ("change", "message"),
    [(lambda x, y: (x, y + 3), "TorchDataset.classes"), (lambda x, y: (x / 0, y), "NaN or infinite")],
)
def test_items_are_checked_when_they_are_read(change, message):
    data = TorchDataset(lambda c: Mapped(TEST, change) if c == 1 else TEST, TEST, clients=100)
    with pytest.raises(Exception, match=rf"of train\(1\) .*{message}"):
        experiment(data).run(None)


@pytest.mark.parametrize(
    "fields",
    [
        {"partition": rs.partitions.Dirichlet(clients=3, alpha=1.0)},
        {"loss": rs.losses.ClassWeights()},
        {"uplink": [rs.attacks.LabelFlip(0.5)]},
    ],
)
def test_parts_that_need_all_labels_are_refused(fields):
    with pytest.raises(ConfigError, match="give a list"):
        experiment(TorchDataset(of_client, clients=6), **fields).load()


def test_the_function_draws_the_same_numbers_and_leaves_the_generators_alone():
    data = TorchDataset(lambda c: TensorDataset(torch.randn(8, 2), torch.rand(8)), clients=3)
    before = torch.get_rng_state()
    one, other = data.load().x_train[:], data.load().x_train[::-1][::-1]
    np.testing.assert_array_equal(one, other)
    assert len(np.unique(one)) == one.size
    assert torch.equal(torch.get_rng_state(), before)


@pytest.mark.slow
def test_from_a_file_and_after_a_resume(tmp_path, monkeypatch):
    code = """
        import torch

        def train(client):
            x = torch.randn(12, 5)
            return [{"x": row, "y": int(row[0] > 0)} for row in x]

        def test():
            return train(0)

        def both(clients=4):
            return [train(c) for c in range(clients)]
    """
    (tmp_path / "sets_of_clients.py").write_text(textwrap.dedent(code))
    monkeypatch.syspath_prepend(tmp_path)
    rest = "\nmodel: MLP\nlocal: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 4}\nrounds: 4\ncohort: 3"
    lazy = "name: TorchDataset, train: sets_of_clients:train"
    for i, data in enumerate(
        [
            f"{lazy}, clients: 50, sizes: 12, test: sets_of_clients:test",
            f"{lazy}, clients: [a, b, c, d], test: 0.25",
            "name: TorchDataset, train: sets_of_clients:both",
        ]
    ):
        sim = rs.Simulation.from_yaml(f"data: {{{data}}}{rest}")
        assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
        sim.replaced(rounds=2).run(tmp_path / str(i))
        assert torch.equal(
            weights(rs.resume(tmp_path / str(i), overrides=["rounds=4"])), weights(sim.run(None))
        )


@pytest.mark.slow
def test_other_data_do_not_resume(tmp_path):
    for i, made in enumerate([lambda f: TorchDataset(f, clients=6), lambda f: [f(c) for c in range(6)]]):
        sim, folder = experiment(made(of_client)), tmp_path / str(i)
        sim.replaced(rounds=1).run(folder)
        with pytest.raises(ConfigError, match=r"other data|changed"):
            rs.resume(folder, experiment(made(lambda c: of_client(c + 4))))
        assert torch.equal(weights(rs.resume(folder, sim)), weights(sim.run(None)))
        assert len(rs.Result.read(folder, sim).metrics) == 4


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_actors_give_the_same_bits():
    make = lambda client: TensorDataset(torch.randn(12, 5), torch.arange(12) % 3)
    data, evaluation = TorchDataset(make, clients=40), rs.Evaluation(test=0.2, clients=5)
    sim = experiment(data, cohort=8, evaluation=evaluation, execution=rs.Execution(block=2))
    here, there = sim.run(None), sim.replaced(placement=rs.Placement(actors=2)).run(None)
    assert torch.equal(here.x_P, there.x_P)
    assert here.clients.equals(there.clients)
