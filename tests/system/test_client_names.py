"""A name is never replaced by a position: every source of names reaches everything that matches clients.

Clients differ in size, so the tests tell who is who by counting examples, without raysim's names.
"""

import copy
import dataclasses
import json
import pickle

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim._coordinator.prepare import prepare
from raysim._core.user_code.fingerprint import fingerprint
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.read_client_model import read_client_model
from raysim._experiment.storage.result_matching import ExperimentRecord

SIZES = [5, 9, 7, 12, 6, 8, 10, 11, 13, 14, 15]
NAMINGS = {
    "words": ["village", "city", "St Ives", "Åre"],
    "numbers as text": sorted(map(str, range(11))),  # 0, 1, 10, 2, ...
    "numbers with gaps": ["205", "17", "1003", "8"],
    "numbers from one": ["3", "1", "4", "2"],
}
SGD = rs.optimizers.SGD(0.1)
Explicit = rs.partitions.Explicit


class Clients:
    """Images of 8 x 8 pixels with two labels, and who has which."""

    def __init__(self, names, folder):
        self.folder = folder
        self.size = dict(zip(names, SIZES, strict=False))
        self.owner = np.repeat(names, list(self.size.values()))
        self.x = np.random.default_rng(0).random((len(self.owner), 64), np.float32)
        self.y = np.arange(len(self.owner)) % 2
        self.at = {name: np.flatnonzero(self.owner == name) for name in names}
        self.listed = [*names[1::2], *names[::2]][::-1]  # another order than any source has
        self.some = names[2:4]

    def arrays(self, **more):
        return rs.data.Arrays(self.x, self.y, self.x[:4], self.y[:4], **more)

    def set(self, at):
        return TensorDataset(torch.from_numpy(self.x[at]), torch.from_numpy(self.y[at]))

    def table(self, header, row):
        file = self.folder / "devices.csv"
        file.write_text("\n".join([header, *(f"{name},{row(name)}" for name in self.listed)]), "utf-8")
        return str(file)


# ---- sources: each returns fields of an experiment


def explicit(c):
    return {"data": c.arrays(), "partition": Explicit(c.at)}


def explicit_from_json(c):
    text = json.dumps({name: at.tolist() for name, at in c.at.items()}, sort_keys=True)
    return {"data": c.arrays(), "partition": Explicit(json.loads(text))}


def explicit_from_series(c):
    return {"data": c.arrays(), "partition": Explicit(pd.Series(c.at))}


def explicit_beside_owners(c):
    return {"data": c.arrays(groups=np.arange(len(c.y)) % 2 + 50), "partition": Explicit(c.at)}


def rotated(c):
    return {"data": c.arrays(), "partition": rs.partitions.Rotated(Explicit(c.at), 2)}


def permuted_labels(c):
    return {
        "data": c.arrays(groups=c.owner),
        "partition": rs.partitions.PermutedLabels(rs.partitions.ByGroup(), 2),
    }


@dataclasses.dataclass(frozen=True)
class Reversed(rs.parts.Partition):
    partition: rs.parts.Partition

    def split(self, data, seed):
        return self.partition.split(data, seed)[::-1]


def own_partition_around(c):
    return {"data": c.arrays(), "partition": Reversed(Explicit(c.at))}


def arrays_with_groups(c):
    return {"data": c.arrays(groups=pd.Series(c.owner))}


def npz(c):
    np.savez(c.folder / "d.npz", x_train=c.x, y_train=c.y, x_test=c.x, y_test=c.y, groups=c.owner)
    return {"data": rs.data.Npz(str(c.folder / "d.npz"))}


def column_of_a_table(c):
    frame = pd.DataFrame({"a": c.x[:, 0], "b": c.x[:, 1], "y": c.y, "site": c.owner})
    frame.to_csv(c.folder / "d.csv", index=False)
    path = str(c.folder / "d.csv")
    frame.assign(a=c.x[:, 2]).to_csv(c.folder / "t.csv", index=False)
    return {"data": rs.data.Table(path, y="y", clients="site", test=str(c.folder / "t.csv"))}


def leaf(c):
    for part in ("train", "test"):
        users = {n: {"x": c.x[at, :60].tolist(), "y": c.y[at].tolist()} for n, at in c.at.items()}
        (c.folder / part).mkdir()
        content = {"users": list(users), "num_samples": list(c.size.values()), "user_data": users}
        (c.folder / part / "data.json").write_text(json.dumps(content))
    return {"data": rs.data.Leaf("synthetic", c.folder)}


def folder_for_each_client(c):
    for i, (x, y, name) in enumerate(zip(c.x, c.y, c.owner, strict=True)):
        for part in ("train", "test") if i < 2 else ("train",):
            (c.folder / part / name / str(y)).mkdir(parents=True, exist_ok=True)
            Image.fromarray((255 * x.reshape(8, 8)).astype(np.uint8)).save(
                c.folder / part / name / f"{y}/{i}.png"
            )
    return {"data": rs.data.ImageFolder(c.folder, "client/class")}


def data_sets_in_a_mapping(c):
    return {"data": rs.data.TorchDataset({name: c.set(at) for name, at in c.at.items()}, c.set([0, 1]))}


def function_of_the_client(c):
    return {"data": rs.data.TorchDataset(lambda name: c.set(c.at[name]), c.set([0, 1]), clients=list(c.at))}


class ByOwner:
    """A partitioner with Flower's interface."""

    dataset = None

    @property
    def num_partitions(self):
        return len(set(self.dataset["client"]))

    def load_partition(self, i):
        return self.dataset.select(
            np.flatnonzero(np.array(self.dataset["client"]) == self.num_partitions - 1 - i)
        )


def partitioner(c):
    pytest.importorskip("datasets")
    return {"data": c.arrays(groups=c.owner), "partition": ByOwner()}


SOURCES = [
    *(explicit, explicit_from_json, explicit_from_series, explicit_beside_owners, rotated, permuted_labels),
    *(own_partition_around, arrays_with_groups, npz, column_of_a_table, leaf, folder_for_each_client),
    *(data_sets_in_a_mapping, function_of_the_client, partitioner),
]


def experiment(fields, **changes):
    usual = {"model": rs.models.Linear(), "local": rs.Local(SGD, steps=1), "rounds": 1}
    return rs.Simulation(**usual | {"execution": rs.Execution(form="loop")} | fields | changes)


def cohort(fields, **changes):
    """Return the table of the first round's clients, by their sizes."""
    return experiment(fields, record="clients", **changes).run(None).cohort(1).set_index("examples")


# ---- consumers: each checks a run


def table_of_devices(c, fields):
    speed = rs.devices.Column(c.table("client,speed", lambda name: 1 / c.size[name]), "speed")
    seconds = cohort(fields, devices=rs.Devices(speed=speed))["sim_seconds"]
    assert len(seconds) == len(c.size)
    np.testing.assert_allclose(seconds, seconds.index)


def table_with_unseen_clients(c, fields):
    speed = rs.devices.Column(c.table("client,speed", lambda name: 1 / c.size[name]), "speed")
    evaluation = rs.Evaluation(unseen=0.25)
    seconds = cohort(fields, devices=rs.Devices(speed=speed), evaluation=evaluation)["sim_seconds"]
    assert 0 < len(seconds) < len(c.size)
    np.testing.assert_allclose(seconds, seconds.index)


def trace(c, fields):
    file = c.table("client,start,end", lambda name: "0,9" if name in c.some else "50,60")
    table = cohort(fields, devices=rs.Devices(availability=rs.devices.Trace(file)), cohort=2)
    assert set(table.index) == {c.size[name] for name in c.some}


def chosen_devices(c, fields):
    seconds = cohort(fields, devices=rs.Devices(speed=rs.devices.Chosen(c.some, 0.5)))["sim_seconds"]
    assert set(seconds.index[seconds == 2]) == {c.size[name] for name in c.some}


def attackers(c, fields):
    attack = rs.attacks.During(rs.attacks.Scale(c.some, 1e6), 1, 1)
    table = cohort(fields, uplink=[attack])
    wanted = {c.size[name] for name in c.some}
    assert set(table.index[table["hostile"]]) == set(table.index[table["update_norm"] > 100]) == wanted


def poisoners(c, fields):
    clean, shards = experiment(fields).load()
    flipped, _ = experiment(fields, uplink=[rs.attacks.LabelFlip(c.some)]).load()
    changed_N = np.add.reduceat(clean.y_train != flipped.y_train, shards.start_N[:-1]) > 0
    assert set(shards.sizes_N[changed_N]) == {c.size[name] for name in c.some}


def selection(c, fields):
    table = cohort(fields, selection=lambda pool: c.some)
    assert set(table.index) == {c.size[name] for name in c.some}


def groups(c, fields):
    regions = pd.Series({name: "south" if name in c.some else "north" for name in c.listed})
    ready = prepare(experiment(fields, rule=rs.rules.Hierarchical(regions)))
    assert set(ready.shards.sizes_N[ready.channel.group_N == 1]) == {c.size[name] for name in c.some}


def kinds(c, fields):
    assign = {name: int(name in c.some) for name in c.listed}
    ready = prepare(experiment(fields, model=rs.models.Widths(rs.models.MLP((4,)), (1, 0.5), assign=assign)))
    assert set(ready.shards.sizes_N[ready.kinds.kind_N == 1]) == {c.size[name] for name in c.some}


def metrics_and_models(c, fields):
    simulation = experiment(fields, rule=rs.rules.LocalOnly(), evaluation=rs.Evaluation(test=0.01))
    simulation.run(c.folder / "run")
    result = rs.Result.read(c.folder / "run")
    table = result.clients.query("round == 1").set_index("name")
    assert (table["examples"] + 1).to_dict() == c.size  # one example is held out
    rows = read_client_model(result.folder, 1, int(table["client"][c.some[0]]), simulation.rule, None)
    assert torch.equal(parameters_to_vector(result.model(client=c.some[0]).parameters()), rows)


CONSUMERS = [
    *(table_of_devices, table_with_unseen_clients, trace, chosen_devices, attackers, poisoners, selection),
    *(groups, kinds, metrics_and_models),
]


MEETS = {
    explicit: CONSUMERS,
    explicit_from_json: [trace, kinds],
    explicit_from_series: [chosen_devices, groups],
    explicit_beside_owners: [table_of_devices, selection],
    rotated: [table_with_unseen_clients, poisoners],
    permuted_labels: [attackers, poisoners],
    own_partition_around: [table_with_unseen_clients, groups],
    arrays_with_groups: [table_with_unseen_clients, trace, attackers, metrics_and_models],
    npz: [chosen_devices, kinds],
    column_of_a_table: [table_of_devices, metrics_and_models],
    leaf: [trace, groups],
    folder_for_each_client: [selection, poisoners],
    data_sets_in_a_mapping: [attackers, kinds],
    function_of_the_client: [table_with_unseen_clients, selection],
    partitioner: [table_of_devices, groups],
}
"""Each source meets at least two consumers, and each consumer at least three sources."""
PAIRS = [
    (source, consumer, list(NAMINGS)[(i + CONSUMERS.index(consumer)) % len(NAMINGS)])
    for i, source in enumerate(SOURCES)
    for consumer in MEETS[source]
]


@pytest.mark.slow
@pytest.mark.parametrize(("source", "consumer", "naming"), PAIRS)
def test_names_reach_everything_that_matches_clients(source, consumer, naming, tmp_path):
    clients = Clients(NAMINGS[naming], tmp_path)
    consumer(clients, source(clients))


# ---- the user's own loaders


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, y in loader:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


def count(model, loader):
    return {"loss": 0.0, "tests": len(loader.dataset)}


OWN_CODE = {
    "model": lambda: torch.nn.Linear(64, 2),
    "local": rs.Local(train=train),
    "execution": rs.Execution(),
}


@pytest.mark.slow
@pytest.mark.parametrize("naming", ["words", "numbers as text"])
@pytest.mark.parametrize("one_set", [False, True])
def test_loaders_find_their_tests_and_devices(one_set, naming, tmp_path):
    c = Clients(NAMINGS[naming], tmp_path)
    tests = {name: DataLoader(c.set(c.at[name]), 16) for name in c.listed}
    fields = {"data": rs.data.Loaders({name: tests[name] for name in c.at}, client_tests=tests)}
    if one_set:
        data = rs.data.Loaders(DataLoader(c.set(slice(None)), 16), client_tests=tests)
        fields = {"data": data, "partition": Explicit(c.at)}
    speed = rs.devices.Column(c.table("client,speed", lambda name: 1 / c.size[name]), "speed")
    changes = {"devices": rs.Devices(speed=speed), "evaluation": rs.Evaluation(function=count)}
    result = experiment(fields | OWN_CODE, record="clients", **changes).run(None)
    assert dict(zip(result.clients["name"], result.clients["server_tests"], strict=True)) == c.size
    np.testing.assert_allclose(result.cohort(1)["sim_seconds"], result.cohort(1)["examples"])


@pytest.mark.parametrize("kind", [dict, pd.Series])
def test_sizes_go_by_name(kind):
    data = rs.data.Loaders({"b": [1], "a": [2]}, sizes=kind({"a": 3, "b": 5}))
    assert np.bincount(data.load().groups).tolist() == [5, 3]


def test_speakers_name_their_clients(tmp_path):
    lines = {"ROMEO": "ab" * 30, "NURSE": "c", "JULIET": "de" * 20}
    (tmp_path / "play.txt").write_text("\n".join(f"{name}:\n{line}\n" for name, line in lines.items()))
    assert list(rs.data.Text(str(tmp_path / "play.txt"), length=4).load().owners) == ["JULIET", "ROMEO"]


# ---- numbers, spellings and mistakes


def hostile_sizes(c, hostile, **changes):
    table = cohort(explicit(c), uplink=[rs.attacks.SignFlip(hostile)], **changes)
    return set(table.index[table["hostile"]])


def test_an_integer_stays_a_number_as_in_earlier_releases(tmp_path):
    c = Clients(NAMINGS["numbers as text"], tmp_path)
    assert hostile_sizes(c, ["2", "10"]) == {c.size["2"], c.size["10"]}
    with pytest.warns(UserWarning, match="the number of client '10' and the name of another"):
        assert hostile_sizes(c, [2]) == {c.size["10"]}


def test_other_numbers_stay_positions(tmp_path):
    c = Clients(NAMINGS["numbers from one"], tmp_path)
    assert hostile_sizes(c, [0]) == {SIZES[0]}
    with pytest.warns(UserWarning, match="the number of client '4' and the name of another"):
        assert hostile_sizes(c, [2]) == {SIZES[2]}
    c.listed = [3, 1, 2, 0]
    speed = rs.devices.Column(c.table("client,speed", lambda number: 1 / SIZES[number]), "speed")
    seconds = cohort(explicit(c), devices=rs.Devices(speed=speed))["sim_seconds"]
    np.testing.assert_allclose(seconds, seconds.index)


def test_spellings_of_a_name(tmp_path):
    c = Clients(NAMINGS["words"], tmp_path)
    spelled = {"Village": "village", "CITY": "city", "St  Ives": "St Ives", "A\u030are": "Åre"}
    c.listed = list(spelled)[::-1]
    speed = rs.devices.Column(c.table("client,speed", lambda name: 1 / c.size[spelled[name]]), "speed")
    seconds = cohort(explicit(c), devices=rs.Devices(speed=speed))["sim_seconds"]
    np.testing.assert_allclose(seconds, seconds.index)


def test_names_that_fit_no_client(tmp_path):
    c = Clients(NAMINGS["words"], tmp_path)
    with pytest.raises(
        rs.ConfigError, match=r"SignFlip.hostile has 'town', but no client .* Known: \['village'"
    ):
        hostile_sizes(c, ["town"])
    with pytest.raises(rs.ConfigError, match="unseen keeps this client from training"):
        hostile_sizes(c, list(c.size), evaluation=rs.Evaluation(unseen=0.25))
    with pytest.raises(rs.ConfigError, match="groups has no value for client 'city'"):
        prepare(experiment(explicit(c), rule=rs.rules.Hierarchical({"village": 0, "St Ives": 1, "Åre": 1})))
    with pytest.warns(UserWarning, match="groups names no client, such as 'village'"):
        prepare(
            experiment(explicit(c), rule=rs.rules.Hierarchical(dict(zip("abcd", [0, 0, 1, 1], strict=True))))
        )


# ---- records


@pytest.mark.parametrize("source", [explicit, arrays_with_groups])
def test_names_are_part_of_an_experiment(source, tmp_path):
    first, other = (experiment(source(Clients(names, tmp_path))) for names in (["a", "b"], ["a", "c"]))
    record = ExperimentRecord.of(first, DigestCache())
    assert record.differences(other)
    rebuilt = first.replaced(
        data=dataclasses.replace(first.data), partition=dataclasses.replace(first.partition)
    )
    for again in (rebuilt, copy.deepcopy(first), pickle.loads(pickle.dumps(first))):
        assert ExperimentRecord.of(again, DigestCache()).key == record.key


@pytest.mark.slow
@pytest.mark.parametrize("other", ["names", "kinds"])
def test_a_run_does_not_continue_with_other_names(other, tmp_path):
    def named(names, assign):
        model = rs.models.Widths(rs.models.MLP((4,)), (1, 0.5), assign=assign)
        return experiment(explicit(Clients(names, tmp_path)), model=model)

    names, assign = ["a", "b"], {"a": 0, "b": 1}
    named(names, assign).run(tmp_path / "run")
    rs.resume(tmp_path / "run", named(names, assign).replaced(rounds=2))
    changed = named(names[::-1], assign) if other == "names" else named(names, {"a": 1, "b": 0})
    with pytest.raises(rs.ConfigError, match=r"partition\.indices|model\.assign"):
        rs.resume(tmp_path / "run", changed.replaced(rounds=3))


def test_records_without_names_still_fit(tmp_path):
    """Earlier releases recorded the vectors alone."""
    c = Clients(NAMINGS["words"], tmp_path)
    named = experiment(explicit(c))
    assert fingerprint(named.partition.indices).startswith(fingerprint(tuple(c.at.values())))
    unnamed = named.replaced(partition=Explicit(list(c.at.values())))
    assert not ExperimentRecord.of(unnamed, DigestCache()).differences(named)
