"""Fingerprints of arrays, networks and code: equal for equal values, in every process."""

import dataclasses
import functools
import runpy
import subprocess
import sys
import types

import numpy as np
import pytest
import torch
from ray import cloudpickle
from torch import nn

import raysim as rs
from raysim._core.user_code.code_digests import compute_code_record
from raysim._core.user_code.fingerprint import fingerprint
from raysim._core.user_code.record_comparison import is_same_code_record

WIDTH = 8


def closed_over(act):
    return lambda: nn.Sequential(nn.Linear(6, 8), act())


def by_default(act):
    def make(act=act):
        return act()

    return make


class Plain:
    """A factory with any attributes."""

    def __init__(self, **held):
        self.__dict__.update(held)

    def __call__(self):
        raise NotImplementedError


class Slotted:
    __slots__ = ("width",)

    def __init__(self, width):
        self.width = width


@dataclasses.dataclass
class Config:
    width: int = 8


class Net(nn.Module):
    def __init__(self, act):
        super().__init__()
        self.act = act


def in_class(forward):
    """Return an object whose class has this method."""
    return type("Made", (Net,), {"forward": forward, "__module__": __name__})(torch.relu)


def attribute(**values):
    return type("Made", (), {"__module__": __name__, **values})


def module(name, code):
    """Return a module like one of the user's."""
    made = types.ModuleType(name)
    exec(code, vars(made))
    return made


def using(mine):
    return lambda: mine.block()


def from_it(block):
    return lambda: block()


mine = lambda width: module("mine", f"def block():\n    return {width}\n")
a, b = torch.tanh, torch.relu

OTHERS = {
    "class in a closure": lambda: (closed_over(nn.ReLU), closed_over(nn.Tanh)),
    "function in a closure": lambda: (closed_over(a), closed_over(b)),
    "alias": lambda: (closed_over(nn.functional.silu), closed_over(nn.functional.mish)),
    "default": lambda: (by_default(nn.ReLU), by_default(nn.Tanh)),
    "partial": lambda: (functools.partial(nn.Linear, 5, 3), functools.partial(nn.Linear, 5, 4)),
    "partial of": lambda: (functools.partial(nn.ReLU), functools.partial(nn.Tanh)),
    "tuple in an object": lambda: (Plain(widths=(8, 8)), Plain(widths=(8, 9))),
    "list in an object": lambda: (Plain(widths=[8, 8]), Plain(widths=[8, 9])),
    "dict in an object": lambda: (Plain(acts={"a": nn.ReLU}), Plain(acts={"a": nn.Tanh})),
    "set in an object": lambda: (Plain(at={1, 2}), Plain(at={1, 3})),
    "class in an object": lambda: (Plain(act=nn.ReLU), Plain(act=nn.Tanh)),
    "array in a list": lambda: (Plain(masks=[np.zeros(2)]), Plain(masks=[np.ones(2)])),
    "object in an object": lambda: (Plain(config=Config()), Plain(config=Config(9))),
    "slots": lambda: (Slotted(8), Slotted(9)),
    "namespace": lambda: (types.SimpleNamespace(width=8), types.SimpleNamespace(width=9)),
    "type of numbers": lambda: (Plain(dtype=torch.float32), Plain(dtype=torch.float64)),
    "order of what is the same": lambda: ([a, b, a], [a, b, b]),
    "function of a network": lambda: (Net(a), Net(b)),
    "forward": lambda: (in_class(lambda self, x: x), in_class(lambda self, x: 2 * x)),
    "attribute of a class": lambda: (attribute(width=8), attribute(width=9)),
    "static method": lambda: (attribute(f=staticmethod(lambda: 1)), attribute(f=staticmethod(lambda: 2))),
    "base class": lambda: tuple(type("A", (base,), {"__module__": __name__}) for base in (nn.ReLU, nn.Tanh)),
    "module of one's own": lambda: (using(mine(8)), using(mine(9))),
    "function from it": lambda: (from_it(mine(8).block), from_it(mine(9).block)),
}


@pytest.mark.parametrize("name", OTHERS)
def test_different_values_have_different_fingerprints(name):
    one, other = OTHERS[name]()
    again, _ = OTHERS[name]()
    assert fingerprint(one) == fingerprint(one) == fingerprint(again)
    assert fingerprint(one) != fingerprint(other)


def test_globals_used_only_in_a_comprehension_count(monkeypatch):
    make = lambda: [nn.Linear(WIDTH, WIDTH) for _ in range(3)]
    before = fingerprint(make)
    monkeypatch.setitem(globals(), "WIDTH", 9)
    assert fingerprint(make) != before


MOVING = """
import threading, logging, random, functools, sys
import numpy as np, torch
from ray import cloudpickle
from torch import nn
import raysim as rs
from raysim._core.user_code.code_digests import compute_code_record
from raysim._core.user_code.fingerprint import fingerprint

class Maker:
    act = nn.ReLU
    def __init__(self):
        self.lock, self.log, self.rng = threading.Lock(), logging.getLogger("x"), np.random.default_rng()
        self.at, self.torch = {"b", "a", "c"}, torch.Generator()
    @functools.cache
    def __call__(self):
        return nn.Sequential(nn.Linear(3, 3), self.act(), nn.Dropout(0.1))

maker = Maker()
print(fingerprint(maker), fingerprint(lambda: maker()), fingerprint(maker()[1:]))
"""


@pytest.mark.slow
def test_fingerprints_are_equal_in_every_process():
    """They contain no addresses, order of sets, locks or random generators."""
    run = lambda seed: subprocess.run(
        [sys.executable, "-c", MOVING],
        capture_output=True,
        text=True,
        check=True,
        env={"PYTHONHASHSEED": seed},
    )
    assert run("1").stdout == run("2").stdout != ""


CARRIED = """
import pickle, sys
import raysim as rs
from raysim._core.user_code.code_digests import compute_code_record
from raysim._core.user_code.fingerprint import fingerprint
print([fingerprint(value) for value in pickle.loads(bytes.fromhex(sys.argv[1]))])
"""


@pytest.mark.slow
def test_fingerprints_are_equal_after_pickling_code_by_value():
    """Ray sends a script's functions and classes so: methods change their order, and unused globals are left out."""
    script = types.ModuleType("__main__")
    exec(SCRIPT, vars(script))
    things = [script.Mine, script.change, script.Net]
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "__main__", script)
        sent = cloudpickle.dumps(things).hex()
        expected = [fingerprint(value) for value in things]
    worker = subprocess.run([sys.executable, "-c", CARRIED, sent], capture_output=True, text=True, check=True)
    assert worker.stdout.strip() == str(expected)


SCRIPT = """
from dataclasses import dataclass
import torch
import raysim as rs

share, update, settings = 3, 4, {"a": 1.0}

@dataclass(frozen=True)
class Mine(rs.rules.Rule):
    share: float = 0.5

    def round(self, clients, server):
        return server.at(server.x_P + self.share * clients.mean(change, server.x_P))

    def check(self):
        super().check()

def change(cohort, x_P):
    return settings["a"] * cohort.update(x_P) * sum(v for v in (1, 2))

class Net(torch.nn.Module):
    def __init__(self, width=3):
        super().__init__()
        self.layer = torch.nn.Linear(width, 2)
"""


def test_attributes_are_not_globals():
    """In a notebook the global ``share`` may change, and ``self.share`` does not."""
    script = {"__name__": "__main__"}
    exec(SCRIPT, script)
    before = fingerprint(script["Mine"])
    script["share"] = 9
    assert fingerprint(script["Mine"]) == before
    script["settings"]["a"] = 2.0
    assert fingerprint(script["Mine"]) != before


def test_the_code_that_runs_counts_and_not_its_source(tmp_path):
    """A digest of the source would fail each of these."""

    def load(source):
        (tmp_path / "mine.py").write_text(source)
        return runpy.run_path(str(tmp_path / "mine.py"), run_name="__main__")["f"]

    running = load("def f(x):\n    return 2 * x\n")
    before = fingerprint(running)
    assert fingerprint(load("def f(x):\n    # doubled\n    return 2*x\n")) == before
    edited = load("def f(x):\n    return 3 * x\n")
    assert fingerprint(running) == before != fingerprint(edited)
    one, other = load("f = [lambda x: 2 * x, lambda x: 3 * x]\n")
    assert fingerprint(one) != fingerprint(other)


def test_digests_of_early_releases_are_not_compared():
    now = fingerprint(closed_over(nn.ReLU))
    words, _, digest = now.partition(" code:")
    other = words + " code:" + "0" * 16
    assert len(digest) == 16
    assert is_same_code_record(f"{words} {'0' * 16}", now)
    assert not is_same_code_record(other, now)
    assert not is_same_code_record(f"{words}2 {'0' * 16}", now)
    assert not is_same_code_record(fingerprint(np.zeros(2)), fingerprint(np.ones(2)))


def test_arrays_and_networks_count_by_value():
    make = closed_over(nn.ReLU)
    net = make()
    keeps = lambda: net
    before = fingerprint(keeps)
    assert before == fingerprint(keeps)
    with torch.no_grad():
        net[0].weight.add_(1.0)
    assert fingerprint(keeps) != before
    x = np.arange(6.0).reshape(2, 3)
    assert fingerprint(x) == fingerprint(torch.from_numpy(x.copy()))
    assert fingerprint(x) == fingerprint(np.asfortranarray(x))
    assert (
        len(
            {
                fingerprint(v)
                for v in (x, x.T, x.astype(np.float32), x + 1, make, closed_over(nn.Tanh), (x,), None)
            }
        )
        == 8
    )


class Keeper:
    """Has a network, and creates others."""

    def __init__(self, width):
        self.width = width
        with torch.random.fork_rng():
            torch.random.default_generator.manual_seed(0)
            self.net = nn.Linear(5, 3)

    def __call__(self):
        return nn.Sequential(nn.Linear(5, self.width), nn.Linear(self.width, 3))

    def kept(self):
        return self.net


def test_attributes_of_objects_count():
    assert fingerprint(Keeper(4)) == fingerprint(Keeper(4)) != fingerprint(Keeper(5))
    keeper = Keeper(4)
    before = fingerprint(keeper.kept)
    assert before == fingerprint(Keeper(4).kept)
    with torch.no_grad():
        keeper.net.bias.add_(1.0)
    assert fingerprint(keeper.kept) != before
    assert fingerprint(nn.LazyLinear(3)) == fingerprint(nn.LazyLinear(3))
    assert fingerprint(torch.zeros(2, device="meta")).startswith("float32[2]")


def test_a_class_whose_module_is_no_text_has_a_fingerprint():
    """As the metaclass of Cython's types, which loguru and OmegaConf lead to."""
    odd = type("Odd", (), {"__module__": property(lambda _: "odd")})
    assert fingerprint([odd()]) == fingerprint([odd()])


@pytest.mark.parametrize(
    ("thing", "moved", "name"),
    [
        (rs.parts.Rule, "raysim._core.elsewhere", "raysim.Rule"),
        (rs.rules.FedProx, "raysim.rules.elsewhere", "raysim.rules.FedProx"),
    ],
)
def test_a_digest_stays_when_a_file_of_raysim_moves(thing, moved, name, monkeypatch):
    own = type("Own", (thing,), {"__module__": __name__})
    before = compute_code_record(own)
    assert fingerprint(thing).startswith(f"{name} ")
    # Python drops a class's first line when its module is set, and later tests could not read its source.
    monkeypatch.setattr(thing, "__firstlineno__", thing.__firstlineno__)
    monkeypatch.setattr(thing, "__module__", moved)
    assert compute_code_record(own) == before
