"""A freshly imported module gets the values that the script had set in it."""

import os
import pickle
import random

import numpy as np
import pytest
import torch

from raysim._actors.snapshot import send_module_variables
from raysim._core.files.job_input_cache import Changed
from raysim._core.user_code.source_snapshot import FrozenModuleSources


def sent(module):
    sources = FrozenModuleSources()
    sources.collect(module)
    return pickle.loads(pickle.dumps(send_module_variables.ModuleVariables(sources)))


SETTINGS = """
import argparse, collections, dataclasses, enum, threading, torch
from os import environ
from random import random

PRESETS = {"small": {"width": 1}, "large": {"width": 2}}
CHOSEN = PRESETS["small"]
ARGS = argparse.Namespace(lr=0, lock=threading.Lock())
NET = torch.nn.Linear(2, 2)
OPTIMIZER = torch.optim.SGD(NET.parameters(), 0.1)
UNTOUCHED = [object(), torch.ones(2)]
RATE = 1
Pair = collections.namedtuple("pair", "a b")

class Mode(enum.Enum):
    A, B = 1, 2

@dataclasses.dataclass
class Config:
    mode: Mode = Mode.A
    more: list = dataclasses.field(default_factory=list)

    @staticmethod
    def version(): return "first"

def scaled(factor): return lambda: factor * RATE
def read(presets=PRESETS): return presets, "first"
CONFIG, SCHEDULE = Config(), scaled(1)
"""


@pytest.mark.slow
def test_settings_and_running_code_arrive_and_share_their_objects(module):
    old = module(SETTINGS)
    old.CHOSEN, old.ARGS.lr, old.CONFIG.mode, old.NEW = old.PRESETS["large"], 3, old.Mode.B, 4
    old.CHOSEN["width"], old.SCHEDULE, old.Config.added = 5, old.scaled(6), 7
    old.OPTIMIZER.param_groups[0]["lr"] = 8
    kept = sent(old)
    random.random()
    new = module(SETTINGS.replace("first", "edited"))
    untouched = new.UNTOUCHED
    assert kept.restore() == []
    assert new.read() == ({"small": {"width": 1}, "large": {"width": 5}}, "first")
    assert new.CHOSEN is new.PRESETS["large"] is new.read()[0]["large"]
    assert (new.ARGS.lr, new.CONFIG.mode, new.NEW, new.Config.added) == (3, new.Mode.B, 4, 7)
    assert (new.Config.version(), new.Config().more) == ("first", [])
    new.RATE = 10
    assert new.SCHEDULE() == 60
    assert torch.equal(new.NET.weight, old.NET.weight)
    assert new.OPTIMIZER.param_groups[0]["params"][0] is new.NET.weight
    assert list(map(id, (new.UNTOUCHED, new.environ, new.random))) == list(
        map(id, (untouched, os.environ, random.random))
    )


LARGE = """
import numpy as np
TABLE, UNUSED = np.zeros(9000), np.random.rand(9000)
CACHE, IS_LOADED = None, False

def load():
    global CACHE, IS_LOADED
    if not IS_LOADED:
        CACHE, IS_LOADED = TABLE + 1, True
    return CACHE
"""


@pytest.mark.slow
def test_large_variables_are_compared_and_caches_are_filled_again(module, monkeypatch):
    monkeypatch.setattr(send_module_variables, "LARGEST", 20_000)
    old = module(LARGE)
    old.load()
    kept = sent(old)
    new = module(LARGE)
    assert kept.restore() == ["users_module.CACHE", "users_module.IS_LOADED"]
    assert np.all(new.load() == 1)
    module(LARGE).TABLE[7] = 1
    with pytest.raises(Changed, match=r"users_module\.TABLE is too large"):
        kept.restore()


def test_a_process_keeps_its_own_device(module, monkeypatch):
    text = "import torch\nUSE_CUDA = torch.cuda.is_available()\nARGS = {'on': 'cuda' if USE_CUDA else 'cpu', 'lr': 0}"
    monkeypatch.setattr(torch._C, "_cuda_getDeviceCount", lambda: 0, raising=False)
    old = module(text)
    old.ARGS["lr"] = 1
    kept = sent(old)
    monkeypatch.setattr(torch._C, "_cuda_getDeviceCount", lambda: 1)
    new = module(text)
    kept.restore()
    assert (new.USE_CUDA, new.ARGS) == (True, {"on": "cuda", "lr": 1})


def test_a_name_says_nothing_of_what_a_variable_is_computed_from(module, monkeypatch):
    text = "import torch\nBATCH_PER_GPU, USE_GPU = 8, False\n"
    text += "def probe(): return torch.cuda.is_available()\nFAST = probe()"
    monkeypatch.setattr(torch._C, "_cuda_getDeviceCount", lambda: 1, raising=False)
    old = module(text)
    old.BATCH_PER_GPU, old.USE_GPU = 64, True
    kept = sent(old)
    monkeypatch.setattr(torch._C, "_cuda_getDeviceCount", lambda: 0)
    new = module(text)
    assert not kept.restore()
    assert (new.BATCH_PER_GPU, new.USE_GPU, new.FAST) == (64, True, False)
