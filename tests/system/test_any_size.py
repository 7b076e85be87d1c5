"""Every part gives the right result for rows from 1e-25 to 1e25, whose squares vanish or overflow in float32.

The right result is that of the plain formula in float64. Where only float32 is accepted, it is the result for rows of
ordinary size times the scale: scales are powers of two, so that rounding and random choices stay the same.
"""

import dataclasses
import itertools
import warnings

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._core import streams
from raysim._core.common import safe_norms
from raysim._core.plugin import Plugin
from raysim._experiment import config
from raysim._tools import describe
from tests.aggregators.rows import KEY, rows
from tests.compressors import senders

SCALES = [2.0**power for power in (-83, -73, -66, -40, 40, 62, 66, 83)]
ENDS = (SCALES[0], SCALES[-1])
A = rs.aggregators
EXAMPLES = {
    "Bucketing": [A.Bucketing(A.GeometricMedian())],
    "CenteredClipping": [A.CenteredClipping(radius=2.0)],
    "Krum": [A.Krum(byzantine=2), A.Krum(byzantine=2, best=3)],
    "TrimmedMean": [A.TrimmedMean(trim=2)],
    "Adversarial": [rs.objectives.Adversarial(0.3, steps=3, norm=n) for n in ("linf", "l2", "sphere")],
}
"""For parts that declare none."""
POWERS = {
    1: "CenteredClipping.radius GeometricMedian.smoothing Clip.norm AdaptiveClip.initial DPSign.sensitivity "
    "StochasticSign.bound Noise.std FedGA.beta GradAlign.beta SequentialGradAlign.beta PFedMe.lr "
    "CFL.eps1 CFL.eps2 PerFedAvg.alpha MajorityVote.lr",
    2: "FedAMP.sigma",
    -1: "FedProx.mu FedNova.mu FedDyn.alpha Ditto.lam PFedMe.lam QFedAvg.lipschitz AgnosticFL.lr "
    "FedAMP.mu FedAsync.rho",
}
"""Fields in the unit of the rows, by its power."""


def every(kind, but=lambda part: False, most=None):
    """The examples of all parts of a kind, up to ``most`` of each."""
    classes = describe.catalogue()[kind].items()
    examples = [EXAMPLES.get(name) or config.examples(cls) for name, cls in classes]
    parts = [part for some in examples for part in list(itertools.filterfalse(but, some))[:most]]
    return pytest.mark.parametrize("part", parts, ids=lambda part: type(part).__name__)


def in_unit(part, scale):
    """The same part for rows that are ``scale`` times as large."""
    changes = {}
    for field in dataclasses.fields(part):
        value, name = getattr(part, field.name), f"{type(part).__name__}.{field.name}"
        power = next((power for power, names in POWERS.items() if name in names.split()), 0)
        if name == "Leader.pull" and part.pull_at == "objective":
            power = -1
        if isinstance(value, Plugin):
            changes[field.name] = in_unit(value, scale)
        elif power and isinstance(value, float):
            changes[field.name] = value * scale**power
    return dataclasses.replace(part, **changes)


def assert_close(got, right, scale, tolerance=1e-5):
    """Compare each row with the right one, relative to its largest number."""
    got, right = got.double(), right.double()
    assert right.isfinite().all()
    assert ((got - right).abs() <= tolerance * right.abs().amax(-1, keepdim=True)).all(), f"at {scale:.0e}"


@pytest.fixture
def as_in_float64(monkeypatch):
    """Assert that ``compute(rows)`` is the same in float32, and in float64 where no row is rescaled."""

    def compare(compute, rows_CP, scale):
        got = compute(rows_CP.clone())
        with monkeypatch.context() as patch:
            patch.setattr(safe_norms, "SHORT", 0.0)
            assert_close(got, compute(rows_CP.double()), scale)

    return compare


def one_ordinary(rows_CP, scale):
    """Scale all rows but the first, and make the second zero."""
    rows_CP[1:] *= scale
    rows_CP[1] = 0
    return rows_CP


class Slope:
    """What optimisers see of f(x) = Σ a (x + x²/2 + 1) with a > 0; the gradient has the size of a."""

    def __init__(self, a_CP):
        self.a_CP = a_CP

    def value(self, x_CP):
        return (self.a_CP * (x_CP + x_CP.square() / 2 + 1)).sum(1)

    def value_and_grad(self, x_CP):
        return self.value(x_CP), self.a_CP * (1 + x_CP)

    def picked(self, index_A):
        return Slope(self.a_CP[index_A])


AS_IN_TORCH = ("Adagrad", "Adam", "AdamW", "ScheduleFreeAdamW", "Yogi")
"""They keep a square for each coordinate in float32, as torch.optim does, and so need gradients below 1e19."""


@every("optimizer")
def test_optimisers(part, as_in_float64):
    def stepped(a_CP):
        x_CP = torch.zeros_like(a_CP)
        state = part.init(x_CP)
        for _ in range(2):
            part.step(Slope(a_CP), x_CP, state, 4 / max(1, scale) if searches else 0.01 / max(1, scale))
        return x_CP

    searches = part.searches or part.reads
    for scale in SCALES:
        if scale < 1e18 or type(part).__name__ not in AS_IN_TORCH:
            as_in_float64(stepped, one_ordinary(rows(4, 30).abs(), scale), scale)


@every("aggregator")
def test_aggregators(part, as_in_float64):
    def combined(rows_CP):
        return aggregator.combine(rows_CP, KEY, torch.zeros_like(rows_CP[0]))

    for scale in SCALES:
        aggregator = in_unit(part, scale)
        as_in_float64(combined, rows(9, 30) * scale, scale)
        aggregator = in_unit(part, min(scale, 1))  # now two rows are far longer than the others
        as_in_float64(
            combined, torch.cat([rows(7, 30) * min(scale, 1), rows(2, 30, 1) * max(scale, 1)]), scale
        )


@every("objective")
def test_objectives(part, as_in_float64):
    def attacked(slope_CBd):
        x_CBd = nn.functional.normalize(rows(6, 10, 1)).view(2, 3, 10).to(slope_CBd.dtype)
        return part.inputs(lambda at: slope_CBd * (2 + at), x_CBd, streams.key(0, torch.arange(2)))

    for scale in SCALES:
        as_in_float64(attacked, one_ordinary(rows(6, 10), scale).view(2, 3, 10), scale)


@every("privacy")
def test_clipping(part, as_in_float64):
    def clipped(rows_CP):
        clip.shorten(rows_CP, senders.sender(len(rows_CP)))
        return rows_CP

    for scale in SCALES:
        for unit in (1.0, scale):
            clip = in_unit(getattr(part, "clip", part), unit)
            as_in_float64(clipped, one_ordinary(rows(4, 30), scale), scale)


@pytest.mark.slow
@every("compressor")
def test_compressors(part):
    right = senders.in_blocks(part, senders.rows(3), 3, rounds=2)
    votes = bool((right.abs() == 1).all())
    for scale in SCALES:
        got = senders.in_blocks(in_unit(part, scale), senders.rows(3) * scale, 3, rounds=2)
        assert_close(got.double() / (1 if votes else scale), right, scale)


# ---- whole runs ------------------------------------------------------------------------------------------------------


def distance(out, y):
    return (out - y).abs().sum(-1)


def ran(scale, rule=None, **changes):
    """A run in which targets, losses, weights and updates are in proportion to the scale."""
    rule = rule or rs.rules.Averaging()
    x, y = rows(32, 5).numpy(), (rows(32, 1, 1) * scale).numpy()
    network = nn.Linear(5, 1, bias=False)
    nn.init.zeros_(network.weight)
    needs = {"steps": 2} | dict(rule.local_needs or {})
    optimizer = needs.pop("optimizer", {"name": "SGD"}) | {"lr": 0.05 * scale}
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UserWarning)  # of large targets
        return rs.Simulation(
            data=rs.data.Arrays(x, y, x, y, loss=distance),
            partition=rs.partitions.IID(4),
            model=network,
            local=config.build(rs.Local, {"optimizer": optimizer, **needs}, ""),
            rule=in_unit(rule, scale),
            public=x if rule.needs_public else None,
            rounds=2,
            **changes,
        ).run(None)


WITH_CONSTANT = {"FedExP": rs.rules.FedExP(eps=1e-30), "QFedAvg": rs.rules.QFedAvg(q=0.2)}
"""These add a constant to squares or losses, which hides short updates."""


WITHOUT_UNIT = ("FedDF", "FedGen")
"""Their servers train with torch's Adam, whose constants have no unit."""
NO_REGRESSION = ("FedLC", "FedProto", "FedRep", "FedRoD")
"""They need classes or a hidden layer, and only linear regression scales."""


def cannot_scale(rule):
    names = {type(rule).__name__, type(getattr(rule, "server", None)).__name__}
    return names & {*WITH_CONSTANT, *AS_IN_TORCH, *WITHOUT_UNIT, *NO_REGRESSION}


@pytest.mark.slow
@every("rule", but=cannot_scale, most=1)
def test_rules(part):
    if isinstance(part, rs.rules.IFCA):  # its other initial models would not have the scale
        part = rs.rules.IFCA(1)
    right = ran(1.0, part).x_P
    has_square = isinstance(part, rs.rules.FedAMP)  # its sigma must fit single precision
    for scale in (2.0**-40, 2.0**62) if has_square else ENDS:
        assert_close(ran(scale, part).x_P.double() / scale, right, scale)


@pytest.mark.parametrize("name", WITH_CONSTANT)
def test_rules_with_a_constant(name):
    rule, scale = WITH_CONSTANT[name], ENDS[1]
    assert_close(ran(scale, rule).x_P.double() / scale, ran(1.0, rule).x_P, scale)


@pytest.mark.slow
@every("attack", but=lambda attack: attack.on_data)
def test_attacks(part):
    right = ran(1.0, uplink=(part,)).x_P
    for scale in ENDS:
        assert_close(ran(scale, uplink=(in_unit(part, scale),)).x_P.double() / scale, right, scale)


def test_the_record():
    right = ran(1.0, record="clients").cohort(1)
    for scale in ENDS:
        got = ran(scale, record="clients").cohort(1)
        np.testing.assert_allclose(got.update_norm.astype(float) / scale, right.update_norm, rtol=1e-5)
        np.testing.assert_allclose(got.cosine, right.cosine, rtol=1e-5)


@pytest.mark.slow
@every("probe")
def test_probes(part):
    """Gradients have the scale. A metric keeps its value or has the scale; squares may be 0 or left out."""

    def measured(scale):
        x, y = rows(32, 5).numpy(), rows(32, 1, 1).numpy()
        data = rs.data.Arrays(x, y, x, y, loss=lambda out, y: scale * (out - y).square().sum(-1))
        local = rs.Local(rs.optimizers.SGD(lr=0.05 / scale), steps=2)
        fields = {"partition": rs.partitions.IID(4), "model": rs.models.Linear(), "rounds": 1}
        metrics = rs.Simulation(data=data, local=local, probes=(part,), **fields).run(None).metrics
        return metrics.max(numeric_only=True).filter(regex="gradient|deviation|lipschitz|drift|consensus")

    right = measured(1.0)
    assert len(right)
    for scale in ENDS:
        got = measured(scale)
        for name, value in right.items():
            if "variance" in name or "squared" in name:
                assert got.get(name, 0) == 0 if "relative" not in name else name not in got
            else:
                power = name in ("deviation", "lipschitz", "deviation_loss")
                power = 2 if name in ("gradient_noise", "gradient_square") else power
                assert got[name] / scale**power == pytest.approx(value, rel=1e-4), name
