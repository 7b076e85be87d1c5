"""Private experiments in which one owner's data can be replaced."""

from dataclasses import dataclass, replace

import numpy as np
from torch import nn

import raysim as rs
from raysim import parts
from tests.privacy import own_parts
from tests.support.invariants import local_for

P, R, D = rs.privacy, rs.rules, rs.devices
NORM, NOISE = 1e-9, 1e7
OWNER = np.repeat(np.arange(8), [4, 6, 8, 4, 6, 8, 4, 6])
LEVELS = {"server": "epsilon", "client": "epsilon", "examples": "example_epsilon"}


def data(seed):
    """Return data that share only the clients' sizes and the test set. Half of the clients have a blank feature."""
    random = np.random.default_rng(seed)
    x = (random.normal(size=(len(OWNER), 3)) * (1 + 4 * seed) + seed).astype("float32")
    x[seed == OWNER % 2, 0] = 0
    y = (random.random(len(OWNER)) < 0.3 + 0.4 * seed).astype("int64")
    return rs.data.Arrays(x, y, np.eye(3, dtype="float32"), np.array([0, 1, 0]), groups=OWNER)


def normalised():
    return nn.Sequential(nn.BatchNorm1d(3), nn.Linear(3, 2))


def layered():
    return nn.Sequential(nn.Linear(3, 3), nn.Linear(3, 2))


@dataclass(frozen=True)
class Overlapping(parts.Partition):
    shared: int

    def split(self, data, seed):
        return [np.arange(10 + self.shared), np.arange(10, 20)]


def experiment(level, seed=0, before=(), after=(), clip=None, **fields):
    rule = fields.setdefault("rule", R.Averaging(weighting="uniform"))
    local = fields.pop("local", None) or local_for(rule, full=True)
    if rule.needs_public:
        fields["public"] = data(2)
    mechanism = []
    if level == "examples":
        local = replace(local, privacy=P.DPSGD(NORM, NOISE))
    else:
        mechanism = [P.GaussianMechanism(NOISE, clip or P.Clip(NORM), at=level)]
    fields = {"model": rs.models.MLP(hidden=(3,)), "rounds": 4} | fields
    return rs.Simulation(data=data(seed), local=local, uplink=[*before, *mechanism, *after], **fields)


ALL, CLIENTS = tuple(LEVELS), ("server", "client")
REFUSED_RULES = {
    CLIENTS: "ADPSGD AsyncDiLoCo AsyncDownpour AsyncEASGD AsyncSGD ChocoSGD DESLOC EAMSGD EASGD "
    "ExactDiffusion FedAMP FedAsync FedBuff FedMD FedNova Gossip GossipAGA "
    "GradientTracking LocalOnly NoLoCo StochasticGradientPush StreamingDiLoCo",
    ("server",): "CFL DeMo FedDF FedExP Hierarchical MajorityVote Robust SparseLoCo",
    ALL: "AgnosticFL FedGen FedProto IFCA Leader QFedAvg SharedStep",
    (
        "examples",
    ): "FedGA FedLC FedRep FedRoD GradAlign MimeLite Scaffold-I Scaffold-fresh SequentialGradAlign",
}
"""The levels at which rules are refused."""

FIRST = {
    "devices": rs.Devices(step_seconds=0.1, up=100.0),
    "waiting": D.FirstOf(count=4),
    "rule": R.Averaging(weighting="examples"),
}
SIGNS = {"before": [rs.compressors.Sign()], "model": rs.models.Linear()}
HELD_OUT = rs.Evaluation(validation=0.25)
OPTIONS = {
    "kept layers": ((), {"model": layered, "keep": ["1.*"]}),
    "kept statistics": ((), {"model": normalised, "keep": ["*.running_*"]}),
    "reestimated": ((), {"model": normalised, "evaluation": rs.Evaluation(statistics="reestimated")}),
    "record": ((), {"record": "clients"}),
    "tuned models": ((), {"evaluation": rs.Evaluation(test=0.25, models=("server", "tuned"))}),
    "lost clients": ((), {"devices": rs.Devices(dropout=0.3), "rule": R.Averaging(weighting="examples")}),
    "adaptive inside": ((), {"clip": P.AdaptiveClip(NORM, noise=1.0)}),
    "adaptive before": (CLIENTS, {"before": [P.AdaptiveClip(0.1)]}),
    "adaptive after": ((), {"after": [P.AdaptiveClip(0.3)]}),
    "adaptive period": (LEVELS, {"rule": R.GossipAGA(rs.topologies.Ring(), period=1, warmup=1)}),
    "lengths decide who is late": (CLIENTS, SIGNS | FIRST),
    "lengths decide the end": (CLIENTS, SIGNS | {"stop": [rs.Stop(bits_up=2000)]}),
    "stop on the test set": ((), {"stop": [rs.Stop(patience=1)]}),
    "stop on train_loss": (LEVELS, {"stop": [rs.Stop(target={"train_loss": 0.8})]}),
    "stop on val_loss": (LEVELS, {"stop": [rs.Stop(target={"val_loss": 1e-3})], "evaluation": HELD_OUT}),
    "balanced classes": (CLIENTS, {"loss": rs.losses.ClassWeights("balanced")}),
    "own selection": (CLIENTS, {"selection": own_parts.highest_losses, "cohort": 3}),
    "own clipping": (CLIENTS, {"clip": own_parts.MeanClip(NORM)}),
    "own report before": (CLIENTS, {"before": [own_parts.Announcing()]}),
    "own report after": ((), {"after": [own_parts.Announcing()]}),
    "own transform reads losses": (LEVELS, {"after": [own_parts.Announcing("train_loss")]}),
    "own transform of the mean": (("server",), {"before": [own_parts.Normalising()]}),
}
OWN_RULES = {
    "nothing": (),
    "reports": LEVELS,
    "metrics": LEVELS,
    "measurement": LEVELS,
    "look": CLIENTS,
    "observed model": CLIENTS,
    "kept rows": CLIENTS,
    "loss at the client": ("examples",),
    "host": ("examples",),
}
OPTIONS |= {
    f"own rule: {what}": (levels, {"rule": own_parts.Adding(what)}) for what, levels in OWN_RULES.items()
}
