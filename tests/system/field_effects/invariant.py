"""An option that is accepted has an effect: change one field, and the result changes, or raysim refuses or warns."""

import dataclasses
import functools
import warnings

import numpy as np
import torch

import raysim as rs
from raysim._core.plugin import field_types
from raysim._experiment import config
from raysim._tools import describe
from tests.system.field_effects import places
from tests.system.field_effects.changes import changes, instances
from tests.system.field_effects.places import UNEQUAL, experiment

Layers = rs.optimizers.Layers
VALUES = {
    "Adversarial.clip": [(-0.5, 0.5)],
    "Arrays.groups": [np.arange(120) % 2],
    "ByClient.shares": [(0.2, 0.8)],
    "ByLayer.names": [("*.bias",)],
    "ClassWeights.weights": [(1.0, 2.0, 3.0)],
    "Column.clients": ["other"],
    "Column.column": ["slow"],
    "Devices.server_down": [300.0],
    "Devices.server_up": [300.0],
    "Evaluation.better": [{"elbo": "max"}],
    "Evaluation.function": [lambda model, loader: 1.0],
    "Evaluation.models": [("tuned",)],
    "Graph.edges": [tuple((0, i) for i in range(1, 6))],
    "LoRA.targets": [("nothing",)],
    "LoRA.trained": [("*.bias",)],
    "Layers.max_axes": [1],
    "Layers.names": [("*.bias",)],
    "Local.clip_norm": [0.01],
    "Local.layers": [(Layers("*.bias", lr_factor=0.5),), (Layers(min_axes=2, weight_decay=0.1),)],
    "Local.privacy": [rs.privacy.DPSGD(clip=0.1, noise_multiplier=1.0)],
    "Local.scheduler": [functools.partial(torch.optim.lr_scheduler.StepLR, step_size=1)],
    "Local.train": [lambda model, loader: None],
    "MuLoCoMuon.matrices": [("*",)],
    "Muon.matrices": [("*",)],
    "Simulation.cohort": [4],
    "Simulation.keep": [("*.bias",)],
    "Stop.metric": ["loss"],
    "Stop.target": [{"loss": 5.0}],
    "Table.categories": [("b",)],
    "Table.clients": [None],
    "Table.features": [("a",)],
    "Table.min_rows": [10],
    "Table.missing_words": [("x",)],
    "Table.separator": [";"],
    "Table.standardize_y": [True],  # False is also what raysim chooses for these targets
    "TorchDataset.clients": [np.arange(12) % 2],
    "Table.y": ["b"],
    "Torchvision.options": [{"degrees": 80}],
    "Torchvision.transform": ["RandomErasing"],
    "Widths.layers": [("nothing",)],
    "Widths.rates": [(1.0, 0.25)],
    "Widths.shares": [(0.2, 0.8)],
    "Words.pattern": [r"\w\w"],
}
"""Other values of fields whose annotation suggests none, or none that could matter."""

NEEDS = {
    "Local.epochs": {"local.steps": None, "local.epochs": 1},
    "Local.head_steps": {"keep": ("*.bias",)},
    "Local.keep_state": {"local.optimizer": rs.optimizers.SGD(lr=0.1, momentum=0.5)},
    "Local.work": {"devices": UNEQUAL},
    "Simulation.waiting": {"devices": UNEQUAL},
    "Evaluation.clients": {"evaluation.test": 0.2},
    "Evaluation.every": {"evaluation.test": 0.2},
    "Evaluation.models": {"evaluation.test": 0.2},
}
"""The rest of an experiment in which a field has a meaning."""


STEPPING = rs.schedules.Step(0.1, every=1, factor=0.8)
SERVER = rs.optimizers.SGD(lr=0.5, momentum=0.5)


def seen(observe, make):
    """What is seen of a part and which warnings it gives; None if raysim refuses it."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            values = observe(make())
        except (rs.ConfigError, rs.DataError):
            return None
    return values, {str(w.message) for w in caught if issubclass(w.category, UserWarning)}


def differ(a, b):
    """Whether two lists of arrays and texts differ by more than rounding."""
    for x, y in zip(map(np.asarray, a), map(np.asarray, b), strict=False):
        numbers = x.dtype.kind == y.dtype.kind == "f" and x.shape == y.shape
        if not (np.allclose(x, y, rtol=2e-6, atol=2e-7, equal_nan=True) if numbers else np.array_equal(x, y)):
            return True
    return len(a) != len(b)


def outcome_of(values, part, field, observe, before):
    """What one change of a field leads to. Any of its values may show the effect."""
    name, found = f"{type(part).__name__}.{field}", set()
    for value in values:
        after = seen(observe, functools.partial(dataclasses.replace, part, **{field: value}))
        if after is None:
            found.add("refused")
        elif differ(before[0], after[0]):
            return "effect"
        elif after[1] - before[1] or any(name in text for text in after[1]):
            return "warned"
    return "refused" if found else f"{values[0]!r} changes nothing"


def outcome(part, field, observe, before):
    """Return "effect" if a change of the field has one, else "warned" or "refused"; or a change that is ignored."""
    name = f"{type(part).__name__}.{field}"
    given = [[value] for value in VALUES.get(name, ()) if repr(value) != repr(getattr(part, field))]
    groups = given if name in VALUES else changes(part, field)
    found = {outcome_of(values, part, field, observe, before) for values in groups}
    usual = ["effect", "warned", "refused"]
    return next(
        iter([*sorted(found - {*usual}), *filter(found.__contains__, usual)]), "no other value is known"
    )


def of_part(cls, kind, exempt):
    """The outcome for each field of a part that shows no effect. One experiment with an effect is enough."""
    fields = [field for field in field_types(cls) if not exempt(f"{cls.__name__}.{field}")]
    left, observe = dict.fromkeys(fields, "the part is refused"), places.PLACES.get(kind)
    for part in instances(cls, places.start_of(cls), fields) if fields else ():
        before = seen(observe, lambda part=part: part) if left else None
        for field in list(left) if before else ():
            if not left[field].endswith("changes nothing"):
                left[field] = outcome(part, field, observe, before)
        left = {field: text for field, text in left.items() if text != "effect"}
    return {f"{cls.__name__}.{field}": text for field, text in left.items()}


def _fields_of_rule(cls):
    return {f"rule.{field.name}": field.type for field in describe.fields(cls)}


def under_rule(cls, exempt):
    """Yield the name and outcome of each field of an experiment that shows no effect under a rule."""
    plain = experiment(config.examples(cls)[0])
    timed = {"devices": UNEQUAL}
    holders = {
        "": (plain, {}),
        "data": (plain.data, {}),
        "local": (plain.local, {}),
        "local.optimizer": (plain.local.optimizer, {}),
        "devices": (UNEQUAL, timed),
        "evaluation": (plain.evaluation, {}),
    }
    for path, hint in {"local.optimizer.lr": "Schedule", **_fields_of_rule(cls)}.items():
        inner = STEPPING if "Schedule" in hint else SERVER if "Optimizer" in hint else None
        holders |= {path: (inner, {path: inner})} if inner else {}
    known = {}
    for path, (holder, around) in holders.items():
        for field in ["augment"] if path == "data" else field_types(type(holder)):
            name = f"{type(holder).__name__}.{field}"
            if exempt(name) or name in ("Step.lr", "Step.every"):
                continue
            needs = around | NEEDS.get(name, {})
            look = places.files if "checkpoint" in field else places.run
            if field == "keep_checkpoints":
                needs = {"checkpoint_every": 1, "rounds": 4}
            if look is places.files and cls is not rs.rules.Averaging:
                continue
            key = repr(needs), look
            if key not in known:
                known[key] = seen(look, functools.partial(plain.replaced, needs))
            if known[key] is None or any(text.lower().startswith(f"{path} is") for text in known[key][1]):
                yield name, "warned" if known[key] else "refused"  # of the whole part
                continue
            base = plain.replaced(needs)
            part = functools.reduce(getattr, path.split("."), base) if path else base
            observe = lambda new, base=base, path=path, look=look: look(
                base.replaced({path: new}) if path else new
            )
            if (text := outcome(part, field, observe, known[key])) != "effect":
                yield name, text


def parts():
    """(kind, class) of every part in ``raysim describe``, without those that are tried under rules."""
    for kind, group in describe.catalogue().items():
        for name, cls in group.items():
            if name not in ("Simulation", "Local", "Devices", "Evaluation"):
                yield (name if kind == "experiment" else kind), cls
