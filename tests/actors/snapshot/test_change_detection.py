"""Every way in which code can change what its caller sees is noticed, and training alone changes nothing."""

import pickle
import sys
import zlib

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._actors.snapshot.change_detection import VariableChecksums
from raysim._actors.snapshot.side_effect_guard import find_monkey_patch
from raysim._clients.hardware import global_random_generators
from raysim._core.files.memory_mapped_pickling import SharedArrayFile
from raysim._core.user_code.source_snapshot import FrozenModuleSources
from tests.tuning.parts import tiny

IMPORTS = "import collections, io, itertools, queue, types, numpy as np, pandas as pd, torch\n"


def define(setup, statement):
    variables = {"__name__": "__main__"}
    exec(f"{IMPORTS}{setup}\ndef act(memo={{}}):\n    global x\n    {statement}", variables)
    return variables["act"]


@pytest.mark.parametrize(
    ("setup", "statement", "name"),
    [
        ("x = []", "x.append(1)", "x"),
        ("x = 0", "x += 1", "x"),
        ("", "x = None", "x"),
        ("x = [].append", "x(1)", "x"),
        ("x = {'a': [set()]}", "x['a'][0].add(1)", "x"),
        ("x = collections.Counter()", "x[1] += 1", "x"),
        ("x = queue.Queue()", "x.put(1)", "x"),
        ("x = io.StringIO()", "print(1, file=x)", "x"),
        ("x = iter(range(9))", "next(x)", "x"),
        ("x = np.random.default_rng(0)", "x.random()", "x"),
        ("x = torch.Generator()", "torch.rand(1, generator=x)", "x"),
        ("x = np.zeros(10**6)", "x[77_777] = 1", "x"),
        ("x = torch.zeros(3, 2).T", "x.data[1] += 1", "x"),
        ("x = torch.zeros((), requires_grad=True)", "x.backward()", "x"),
        ("x = pd.DataFrame({'a': [1]})", "x.loc[0, 'a'] = 2", "x"),
        ("x = (lambda seen: lambda: seen.append(1))([])", "x()", "seen"),
        ("", "memo[1] = 1", "a default argument of act"),
        ("", "act.calls = 1", "act.calls"),
        ("class A: n = 0", "A.n += 1", "A.n"),
        ("class A: pass\nx = A()", "x.n = 1", "A.n"),
        ("class A: __slots__ = 'n'\nx = A()", "x.n = 1", "A.n"),
        ("x = types.ModuleType('typed'); x.log = []", "x.log.append(1)", "typed.log"),
        (
            "x = torch.nn.ReLU(); y = []; x.register_forward_hook(lambda *_: y.append(1))",
            "x(torch.ones(1))",
            "y",
        ),
    ],
)
def test_a_change_is_named(setup, statement, name):
    act = define(setup, statement)
    checksums = VariableChecksums({"act": act}, FrozenModuleSources())
    assert (checksums.obstacle, checksums.find_changed_variable()) == ("", "")
    act()
    assert checksums.find_changed_variable() == name


@pytest.mark.parametrize(
    ("setup", "statement", "words"),
    [("x = (i for i in 'ab')", "next(x)", "x holds a generator"), ("", "globals()['y'] = 1", "uses globals")],
)
def test_what_cannot_be_watched_is_an_obstacle(setup, statement, words):
    assert words in VariableChecksums({"act": define(setup, statement)}, FrozenModuleSources()).obstacle


def train(model, loader, lr=0.1):
    optimizer = torch.optim.SGD(model.parameters(), lr)
    for x, y in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


@pytest.mark.slow
@pytest.mark.parametrize("has_own_loop", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_training_changes_no_part(has_own_loop):
    layers = torch.nn.Flatten(), torch.nn.BatchNorm1d(64), torch.nn.Dropout(), torch.nn.Linear(64, 10)
    experiment = tiny(
        model=torch.nn.Sequential(*layers), rule=rs.rules.FedAvgM(), loss=torch.nn.CrossEntropyLoss()
    )
    if has_own_loop:
        sets = [torch.utils.data.TensorDataset(torch.rand(30, 64), torch.arange(30) % 10) for _ in range(2)]
        local = rs.Local(train=train, batch_size=5)
        experiment = experiment.replaced(data=rs.data.TorchDataset(*sets), local=local)
    checksums = VariableChecksums({"experiment": experiment}, FrozenModuleSources())
    generators = global_random_generators.state()
    experiment.run(None)
    assert (checksums.obstacle, checksums.find_changed_variable()) == ("", "")
    assert global_random_generators.state() == generators


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_mapped_array_is_read_only_after_a_write(monkeypatch):
    arrays = SharedArrayFile()
    mapped = pickle.loads(arrays.dumps(np.ones(10**6)))
    arrays.close()
    sizes = []
    crc32 = zlib.crc32
    monkeypatch.setattr(zlib, "crc32", lambda *given: sizes.append(len(given[0])) or crc32(*given))
    checksums = VariableChecksums({"mapped": mapped}, FrozenModuleSources())
    assert mapped.sum() == 10**6
    assert not checksums.find_changed_variable()
    assert max(sizes) < 100
    mapped[500_000] = 2
    assert checksums.find_changed_variable() == "mapped"


@pytest.mark.slow
def test_patches_and_global_hooks_are_found(monkeypatch, earlier_patches_ignored):
    with torch.nn.modules.module.register_module_forward_hook(print):
        assert find_monkey_patch().endswith("_global_forward_hooks")
    assert not find_monkey_patch()
    monkeypatch.setattr(torch.nn.Linear, "forward", lambda self, x: x)
    assert find_monkey_patch().endswith("Linear.forward")
