"""Folders of clients as people keep them: each training row trains once, and no test row does."""

import contextlib
import json
import warnings

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._core.files.tables.name_matching import natural_argsort
from raysim._experiment.experiment_file import read_file
from raysim._experiment.storage import provenance
from raysim._tools.new_experiment.proposing import propose
from raysim.data.partitions import groups
from raysim.data.tables.tabular_data import load_every_file

_RNG = np.random.default_rng(0)
WHOLE = pd.DataFrame(_RNG.normal(size=(720, 3))).add_prefix("x").assign(label=_RNG.choice(["no", "yes"], 720))
TRAIN, TEST, VALIDATION = WHOLE[:480], WHOLE[480:600], WHOLE[600:]
OTHER = pd.DataFrame({"name": list("abcdef"), "rows": range(6)})


def dealt(form, number, rows=TRAIN, first=1):
    return {form.format(first + i): rows[i::number] for i in range(number)}


def write(folder, files):
    for name, rows in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        rows.to_csv(folder / name, index=False)


TWINS = dealt("client_{}.csv", 4) | dealt("client_{}_test.csv", 4, TEST)
BOTH = dealt("client{}_train.csv", 3) | dealt("client{}_test.csv", 3, TEST)
SPLITS = {"splits/train.csv": TRAIN, "splits/test.csv": TEST, "splits/val.csv": VALIDATION}
THREE_WAYS = {
    name: rows
    for i, way in enumerate(("", "_age_skew", "_diagnosis_skew"))
    for name, rows in dealt(f"clients{way}/client_{{}}.csv", 10, TRAIN.sample(frac=1, random_state=i)).items()
}
LAYOUTS = {
    # Rebuilt from the names of files in public repositories:
    "plain": (dealt("hospital_{}.csv", 3), 3, (384, 96), ""),
    "in a folder": (dealt("clients/client_{}.csv", 3, first=0), 3, (384, 96), ""),
    "pooled": (dealt("client_{}.csv", 2) | {"genetic_dataset.csv": TRAIN}, 2, (384, 96), "dataset.csv: it holds"),
    "pooled, with results": (
        dealt("data/client_{}.csv", 8) | {"data/financial_dataset.csv": TRAIN, "results/tables/summary.csv": OTHER},
        8, (384, 96), "financial_dataset.csv",
    ),
    "train and test": (BOTH, 3, (480, 120), ""),
    "only tests": (dealt("client{}_test.csv", 3), 3, (384, 96), ""),
    "twins below their source": (
        {f"data/{name}": rows for name, rows in TWINS.items()} | {"train.csv": WHOLE, "test.csv": TEST.iloc[:, :3]},
        4, (480, 120), "train.csv",
    ),
    "splits beside": (
        dealt("clients/client_{}.csv", 20, first=0) | SPLITS | {"processed/features.csv": WHOLE},
        20, (480, 120), "splits/train.csv",
    ),
    "two ways": (
        BOTH | dealt("client{}_val.csv", 3, VALIDATION) | dealt("iid_client{}_train.csv", 3, TRAIN[::-1])
        | {"central_test.csv": TEST, "train_test_overlaps.csv": OTHER},
        6, (960, 120), "several ways",
    ),
    "three ways": (
        THREE_WAYS | {"processed_train.csv": TRAIN, "processed_test.csv": TEST}
        | dict.fromkeys(("processed_train_meta.csv", "processed_test_meta.csv"), OTHER),
        30, (1440, 120), "several ways",
    ),
    # Their relatives:
    "twins": (TWINS, 4, (480, 120), ""),
    "twins and validation": (TWINS | dealt("client_{}_val.csv", 4, VALIDATION), 4, (480, 120), "_val.csv"),
    "twins with a prefix": (dealt("{}.csv", 4) | dealt("test_{}.csv", 4, TEST), 4, (480, 120), ""),
    "twins without labels": (TWINS | dealt("client_{}_test.csv", 4, TEST.iloc[:, :3]), 4, (384, 96), "lacks label"),
    "pooled among names": (
        {"north.csv": TRAIN[:240], "south.csv": TRAIN[240:], "both.csv": TRAIN}, 2, (384, 96), "both.csv: it holds"
    ),
    "pooled with owners": (dealt("site{}.csv", 4) | {"all.csv": TRAIN.assign(site=1)}, 4, (384, 96), "other columns"),
    "only a header": (dealt("site{}.csv", 4) | {"site5.csv": TRAIN[:0]}, 4, (384, 96), "site5.csv: it has a header"),
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The experiment does not train on")
@pytest.mark.parametrize(("files", "clients", "rows", "said"), LAYOUTS.values(), ids=LAYOUTS)
def test_layouts(files, clients, rows, said, tmp_path):
    write(tmp_path / "folder", files)
    draft = propose(tmp_path / "folder", tmp_path)
    (tmp_path / "e.yaml").write_text(draft.text("e.yaml"), encoding="utf-8")
    data, shards = read_file(tmp_path / "e.yaml").load()
    assert (shards.number, len(data.y_train), len(data.y_test)) == (clients, *rows)
    assert not np.isin(data.x_test[:, 0], data.x_train[:, 0]).any()
    assert said in str(draft.chosen)


def table(folder, **fields):
    return rs.data.Table(str(folder / "*.csv"), "label", "file", **fields)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The experiment does not train on")
@pytest.mark.parametrize(
    ("training", "other"),
    [
        *(("{}.csv", f"{{}}_{word}.csv") for word in ("holdout", "testset", "eval")),
        ("{}_trainset.csv", "{}_dev.csv"),
        ("dev{}.csv", "dev{}_test.csv"),
        ("course_eval_{}.csv", "course_eval_{}_test.csv"),
        ("course_eval_{}.csv", "test.csv"),
        ("dev{}_train.csv", "dev{}_test.csv"),
    ],
)
def test_other_words_for_held_out_files(training, other, tmp_path):
    write(tmp_path, dealt(training, 3) | dealt(other, 3, WHOLE[480:]))
    data = table(tmp_path).load()
    assert len(set(data.groups)) == 3
    assert len(data.x_train) in (480, 384)  # without test files, a fifth is held out


def test_a_department_called_dev_is_a_client(tmp_path):
    write(tmp_path, {"dev.csv": TRAIN, "sales.csv": TEST})
    assert len(set(table(tmp_path).load().groups)) == 2


def test_a_pattern_does_not_train_on_test_files_in_silence(tmp_path):
    write(tmp_path, TWINS)
    with pytest.warns(UserWarning, match="client_1_test.csv: it is part of the test set"):
        found = table(tmp_path).load()
    given = table(tmp_path, test=str(tmp_path / "*_test.csv")).load()
    assert (len(found.x_train), len(found.x_test)) == (480, 120)
    assert np.array_equal(found.x_test, given.x_test)
    with pytest.warns(UserWarning, match="trains on .*client_1_test.csv: Table.test is a share"):
        assert len(table(tmp_path, test=0.1).load().x_train) == 540


def test_a_test_in_a_name_may_be_the_subject(tmp_path):
    write(tmp_path, {"blood_test.csv": TEST, "x_ray.csv": TRAIN})
    assert len(table(tmp_path).load().owners) == 2


@pytest.mark.parametrize("values", [2, 4, 8])
def test_a_large_client_with_few_columns_is_no_pooled_file(values, tmp_path):
    rng = np.random.default_rng(0)
    drawn = lambda n: pd.DataFrame(rng.integers(values, size=(n, 3)), columns=["a", "b", "label"])
    write(tmp_path, {"a.csv": drawn(40), "b.csv": drawn(40), "c.csv": drawn(80), "d.csv": drawn(3000)})
    assert len(table(tmp_path, target="classes").load().owners) == 4


# ---- the order of clients --------------------------------------------------------------------------------------------

NAMES = [f"client_{i}" for i in range(12)]
STAR = [(2, other) for other in range(12) if other != 2]


@pytest.mark.parametrize(
    "names",
    [
        NAMES,
        ["-10", "-2", "0.25", "0.5", "3"],
        ["a2/b9", "a2/b10", "a10/b1"],
        ["B", "a", "a 1", "a02", "a3", "ab"],
    ],
)
def test_names_are_sorted_as_people_sort_them(names):
    assert natural_argsort(names[::-1]) == list(range(len(names)))[::-1]


def gossip(data, edges=STAR, **fields):
    local = rs.Local(rs.optimizers.SGD(0.5), steps=1, batch_size=8)
    rule = rs.rules.Gossip(rs.topologies.Graph(edges))
    return rs.Simulation(data=data, model=rs.models.Linear(), local=local, rule=rule, rounds=4, **fields)


def source(kind, form, folder):
    owners = np.array([form.format(i % 12) for i in range(480)])
    arrays = [
        a
        for rows in (TRAIN, TEST)
        for a in (rows.iloc[:, :3].to_numpy(), (rows["label"] == "yes").to_numpy(int))
    ]
    if kind == "files":
        write(folder, dealt(f"{form}.csv", 12, first=0))
        return table(folder, test=TEST)
    if kind == "column":
        return rs.data.Table(TRAIN.assign(site=owners), "label", "site", test=TEST)
    if kind == "arrays":
        return rs.data.Arrays(*arrays, groups=owners)
    for part in ("train", "test"):
        users = {
            name: {"x": arrays[0][owners == name].tolist(), "y": arrays[1][owners == name].tolist()}
            for name in owners
        }
        (folder / part).mkdir(parents=True)
        (folder / part / "all.json").write_text(json.dumps({"users": list(users), "user_data": users}))
    return rs.data.Leaf("synthetic", str(folder))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["files", "column", "arrays", "LEAF"])
def test_leading_zeros_change_nothing(kind, tmp_path):
    plain = gossip(source(kind, "client_{}", tmp_path / "plain")).run(None)
    padded = gossip(source(kind, "client_{:02}", tmp_path / "padded")).run(None)
    torch.testing.assert_close(plain.x_P, padded.x_P)


def test_numbered_nodes_are_sorted_too():
    named = rs.topologies.Graph(nx.relabel_nodes(nx.Graph(STAR), "n{}".format))
    assert (named.mixing(12, 0) != rs.topologies.Graph(STAR).mixing(12, 0)).nnz == 0


def test_an_order_that_the_user_gives_stays_with_a_warning():
    partition = rs.partitions.Explicit(
        {name: list(range(i, 120, 12)) for i, name in enumerate(sorted(NAMES))}
    )
    with pytest.warns(UserWarning, match="Node 2 of Graph.edges is client 'client_10'"):
        gossip(rs.data.Digits(), partition=partition).run(None)


@contextlib.contextmanager
def as_release_6():
    origin_of = provenance.origin_of
    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings():
        warnings.simplefilter("ignore")
        patch.setattr(groups, "places_by_name", lambda data: None)
        patch.setattr(rs.data.Table, "load", load_every_file)
        patch.setattr(
            provenance,
            "origin_of",
            lambda *a, **k: {n: v for n, v in origin_of(*a, **k).items() if n != "format"},
        )
        yield


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Node 2 of")
@pytest.mark.parametrize("more", [{}, {"all.csv": TRAIN}])
def test_a_stored_run_keeps_its_clients(more, tmp_path):
    write(tmp_path, dealt("client_{}.csv", 12 - len(more), first=0) | more)
    sim = gossip(table(tmp_path))
    with as_release_6():
        whole = sim.run(None)
        sim.replaced(rounds=2).run(tmp_path / "run")
    for rounds in (3, 4):
        resumed = rs.resume(tmp_path / "run", overrides=[f"rounds={rounds}"])
    assert torch.equal(resumed.x_P, whole.x_P)
