"""Digests of what some three thousand short experiments come to, to hold one version of raysim against another.

    python -m tests.bits record FILE      # with the version before
    python -m tests.bits compare FILE     # with the version after: names what differs
    python -m tests.bits compare FILE compressor    # those alone whose names have this in them

The same machine and libraries must run both: bits also depend on the CPU's kernels.
"""

import hashlib
import itertools
import json
import sys
import warnings
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch
from torch import nn

import raysim as rs
from tests.compressors.examples import ALL as COMPRESSORS
from tests.rules.every_rule import EXAMPLES as RULES
from tests.support.experiments import digits
from tests.support.invariants import local_for, ragged
from tests.system.reference.comparison import CHOICES
from tests.system.reference.features import FEATURES, IMPOSSIBLE, KNOWN, experiment

NEWER = ["examples_seen", "tokens_seen", "computing"]
"""Columns that the version before may lack."""
o, c, a = rs.optimizers, rs.compressors, rs.attacks
OPTIMIZERS = [
    o.SGD(lr=0.1),
    o.SGD(lr=0.1, momentum=0.9),
    o.SGD(lr=0.1, momentum=0.9, nesterov=True, weight_decay=0.01),
    o.Adam(lr=0.01),
    o.AdamW(lr=0.01),
    o.Adagrad(lr=0.1),
    o.Yogi(lr=0.01),
    o.MaSS(lr=0.1, momentum=0.5, secondary=0.1),
    o.Armijo(lr=1.0),
    o.PolyakStep(lr=1.0),
]
UPLINKS = {
    "signs flipped": (a.SignFlip(hostile=0.3),),
    "little is enough": (a.LittleIsEnough(hostile=0.2),),
    "clipped": (rs.privacy.Clip(norm=0.5),),
    "clipped, compressed": (rs.privacy.Clip(norm=0.5), c.Feedback(c.TopK(fraction=0.1))),
}


class Attention(nn.Module):
    """Rows of an image as tokens, one encoder layer without dropout."""

    def __init__(self):
        super().__init__()
        self.layer = nn.TransformerEncoderLayer(8, 2, 16, dropout=0.0, batch_first=True)
        self.out = nn.Linear(8, 10)

    def forward(self, x):
        return self.out(self.layer(x.flatten(1).unflatten(1, (8, 8))).mean(1))


NETWORKS = {
    "convolutions": lambda: nn.Sequential(
        nn.Conv2d(1, 4, 3, padding=1),
        nn.GroupNorm(2, 4),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Flatten(),
        nn.Linear(64, 10),
    ),
    "dropout": lambda: nn.Sequential(
        nn.Flatten(), nn.Linear(64, 20), nn.ReLU(), nn.Dropout(0.3), nn.Linear(20, 10), nn.Dropout(0.1)
    ),
    "normalised": lambda: nn.Sequential(
        nn.Flatten(), nn.Linear(64, 20), nn.LayerNorm(20), nn.GELU(), nn.Linear(20, 10)
    ),
    "attention": Attention,
}


def tokens(**changes):
    """Next characters of a short text."""
    text = np.arange(2000).reshape(-1, 20) * 7 % 11
    data = rs.data.Arrays(
        x_train=text[:, :-1], y_train=text[:, 1:], x_test=text[:9, :-1], y_test=text[:9, 1:]
    )
    return digits(data=data, partition=rs.partitions.IID(clients=10), rounds=2, **changes)


def experiments():
    """Experiments by name."""
    for group in (rules, optimizers, messages, networks, measured, pairs, on_actors):
        yield from group().items()


def pairs():
    """The experiments of the pair tests, each in every form that takes it. About half of them record their clients."""
    found, skipped = {}, {*IMPOSSIBLE, *KNOWN}
    for (i, choice), form in itertools.product(enumerate(CHOICES), FEATURES["form"]):
        if not any(tuple(sorted((("form", form), value))) in skipped for value in choice.items()):
            found[f"pairs {i} {choice['rule']}, {form}"] = experiment(choice | {"form": form})
    return found


def rules():
    """Every rule, as the laws try it."""
    listed = [(name, i, rule) for name, many in RULES.items() for i, rule in enumerate(many)]
    return {f"rule {name} {i}": ragged(rule, local_for(rule)) for name, i, rule in listed}


def optimizers():
    """Every optimiser, with state kept and not, and in two forms."""
    found = {}
    for i, optimizer in enumerate(OPTIMIZERS):
        for keep in (False, True):
            local = rs.Local(optimizer=optimizer, steps=3, batch_size=8, keep_state=keep)
            found[f"optimizer {i} {type(optimizer).__name__} keep={keep}"] = digits(local=local)
        for form in ("loop", "stacked"):
            local = rs.Local(optimizer=optimizer, epochs=1, batch_size=8)
            found[f"optimizer {i} {form}"] = digits(local=local, execution=rs.Execution(form=form, block=3))
    return found


def messages():
    """Every compressor, attacks and privacy."""
    found = {f"compressor {x}": digits(uplink=(x,)) for x in COMPRESSORS}
    return found | {f"uplink {name}": digits(uplink=uplink) for name, uplink in UPLINKS.items()}


def networks():
    """Networks of raysim's and own ones, in three forms, on mini-batches and on all data."""
    found = {}
    for name, form, size in itertools.product(NETWORKS, ("auto", "loop", "stacked"), (8, None)):
        changes = {
            "model": rs.models.Custom(NETWORKS[name]),
            "local": rs.Local(optimizer=o.SGD(lr=0.1), steps=2, batch_size=size),
            "execution": rs.Execution(form=form, block=3),
        }
        found[f"network {name} {form} {size}"] = digits(rounds=2, **changes)
    m = rs.models
    for model in (m.CNN(), m.FedCNN(), m.DeepReLU(width=16, depth=2), m.TwoLayer(width=16), m.Linear()):
        found[f"model {type(model).__name__}"] = digits(model=model, rounds=2)
    for model in (m.CharLSTM(embedding=3, hidden=5), m.CharGRU(embedding=3, hidden=5)):
        found[f"model {type(model).__name__}"] = tokens(model=model)
    return found


def measured():
    """Objectives, schedules, downlinks and probes."""
    sgd = rs.Local(optimizer=o.SGD(lr=o.Cosine(lr=0.2, rounds=4)), steps=2, batch_size=8)
    p, clip = rs.probes, rs.privacy.Clip(norm=0.5)
    noise = rs.privacy.GaussianMechanism(noise_multiplier=0.1, clip=clip, delta=1e-3)
    return {
        "objective adversarial": digits(local=replace(sgd, objective=rs.objectives.Adversarial(radius=0.1))),
        "schedule": digits(local=sgd),
        "downlink": digits(downlink=c.Natural()),
        "downlink with memory": digits(downlink=c.TopK(fraction=0.1), uplink=(c.Natural(),)),
        "private": digits(seed=0, uplink=(noise,)),
        "probes": digits(probes=(p.GradientDeviation(), p.GradientVariance(), p.Consensus(), p.Drift())),
        "augmented": digits(data=rs.data.Digits(), local=replace(sgd, shuffle=False)),
    }


def on_actors():
    """One experiment of each kind of exchange, on two Ray actors."""
    placement = rs.Placement(actors=2, cpus_per_actor=0.5)
    chosen = {f"actors {name}": ragged(many[0], local_for(many[0])) for name, many in RULES.items()}
    chosen |= {f"actors uplink {x}": digits(uplink=(x,)) for x in sorted(COMPRESSORS, key=str)[::8]}
    chosen["actors epochs"] = digits(cohort=None)
    chosen |= {f"actors pairs {i}": experiment(choice) for i, choice in list(enumerate(CHOICES))[::8]}
    return {name: replace(sim, placement=placement) for name, sim in chosen.items()}


def digest(simulation):
    """Hex digest of final weights, of every metric but time, and of the tables of clients."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        result = simulation.replaced(seed=int(simulation.seed)).run(
            None
        )  # noise is secret without a given seed
    metrics = result.metrics.drop(columns=["seconds", *NEWER], errors="ignore")
    found = hashlib.sha256(result.x_P.numpy().tobytes())
    found.update(metrics.to_json(double_precision=15).encode())
    recorded = range(1, simulation.rounds + 1) if simulation.record else ()
    for table in (result.clients, *map(result.cohort, recorded)):
        found.update(table.to_json(double_precision=15).encode())
    return found.hexdigest()[:16]


def main(command, file, word=""):
    """Record, or compare with what was recorded."""
    torch.set_num_threads(1)
    before = json.loads(Path(file).read_text()) if command == "compare" else {}
    found, failed = {}, 0
    for name, simulation in experiments():
        if word not in name:
            continue
        try:
            found[name] = digest(simulation)
        except Exception as error:
            found[name] = f"{type(error).__name__}: {error}"[:200]
        if command == "compare" and before.get(name) != found[name]:
            failed += 1
            print(f"differs: {name}: {before.get(name)} -> {found[name]}")
    if command == "record":
        Path(file).write_text(json.dumps(found, indent=1))
    print(f"{len(found)} experiments, {failed} differ")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
