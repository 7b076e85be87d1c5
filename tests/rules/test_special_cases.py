"""Rules that equal another one with certain fields."""

import pytest
import torch

import raysim as rs
from tests.support.experiments import digits

SGD, r = rs.optimizers.SGD, rs.rules
INNER = rs.optimizers.AdamW(lr=0.003, beta2=0.95, weight_decay=0.1)
HALVING = rs.schedules.Step(lr=0.7, every=2, factor=0.5)
UNIFORM = r.Averaging(weighting="uniform")

ONE_STEP = {"local": rs.Local(optimizer=SGD(lr=0.1), steps=1)}
MOMENTUM = {"local": rs.Local(optimizer=SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)}
ADAMW = {"local": rs.Local(optimizer=INNER, epochs=1, batch_size=8, keep_state=True)}
UPLINK = {
    "uplink": (
        rs.attacks.SignFlip(hostile=0.2),
        rs.compressors.Feedback(compressor=rs.compressors.TopK(fraction=0.2)),
    )
}
ALONE = {
    "partition": rs.partitions.IID(clients=1),
    "cohort": None,
    "local": rs.Local(
        optimizer=rs.optimizers.Armijo(lr=1.0, scale=0.6),
        steps=1,
        batch_size=16,
        keep_state=True,
        shuffle=True,
    ),
}


def outer(lr, **fields):
    """Averaging with equal weights and SGD on the server."""
    return r.Averaging(server=SGD(lr=lr, **fields), weighting="uniform")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "other", "fields", "exact"),
    [
        (r.FedProx(mu=0.0), r.Averaging(), {}, 1e-6),
        (r.FedProx(mu=3.0), r.Averaging(), ONE_STEP, 1e-6),  # a client starts at the centre of its term
        (r.FedGA(beta=0.0), r.Averaging(), {}, 1e-6),
        (r.SequentialGradAlign(beta=0.0), r.Averaging(), {}, 1e-6),
        (r.GradAlign(beta=0.5), r.FedGA(beta=0.5), ONE_STEP, 1e-5),
        (r.MimeLite(momentum=0.0, lr=0.8), r.Averaging(server=SGD(lr=0.8)), {}, 1e-6),
        (r.SlowMo(beta=0.0), UNIFORM, {}, 1e-6),
        (r.SlowMo(alpha=0.7, beta=0.6), outer(0.7, momentum=0.6), MOMENTUM, 1e-5),
        (r.DiLoCo(lr=0.7), outer(0.7, momentum=0.9, nesterov=True), ADAMW, 0),
        (r.DiLoCo(lr=HALVING), outer(HALVING, momentum=0.9, nesterov=True), ADAMW, 0),
        (r.Scaffold(), UNIFORM, {"rounds": 1}, 1e-6),  # no control variates yet
        (r.Ditto(lam=0.3), r.Averaging(), {}, 0),  # the server's model knows nothing of the others
        (r.Ditto(lam=0.3), r.Averaging(), UPLINK, 0),
        (r.APFL(weighting="uniform"), UNIFORM, {}, 1e-5),
        (r.QFedAvg(q=0.0), r.Averaging(), {}, 1e-5),
        (r.QFedAvg(q=0.0, weighting="uniform"), UNIFORM, {}, 1e-5),
        (r.AgnosticFL(lr=1e-9, average=False), UNIFORM, {"cohort": None}, 1e-5),
        (r.LocalOnly(), r.Averaging(), ALONE, 1e-5),
        (r.SharedStep(step="mean"), r.Averaging(), ALONE, 1e-5),
        (r.SharedStep(step="min"), r.Averaging(), ALONE, 1e-5),
    ],
    ids=repr,
)
def test_equal_rules(rule, other, fields, exact):
    fields = {"rounds": 3, "evaluation": rs.Evaluation(test=0.0)} | fields  # both train on the same examples
    runs = [digits(**fields, rule=each).run(None).x_P for each in (rule, other)]
    torch.testing.assert_close(*runs, rtol=exact, atol=exact / 10)
