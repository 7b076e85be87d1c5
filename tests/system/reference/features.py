"""The features of small experiments, and their values."""

from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import nn

import raysim as rs
from raysim._exchange.rule import Rule
from tests.system.reference import own_code

R, O, C, A, P = rs.rules, rs.optimizers, rs.compressors, rs.attacks, rs.privacy
D, L, S = rs.devices, rs.losses, rs.schedules
FIELDS = {
    "step_seconds": 0.5,
    "speed": D.Chosen((2, 3, 6), 0.1, 1.0),
    "up": D.Chosen((0, 4), 500.0, 3000.0),
    "down": D.Chosen((1, 4), 1500.0, 10_000.0),
    "latency": D.Chosen((5, 6), 0.25, 0.1),
}
LINK = {"server_up": 2500.0, "server_down": 13_000.0}
DEVICES = rs.Devices(**FIELDS)
T = rs.topologies
HOSTILE = (1, 5)


@dataclass(frozen=True)
class Sharpness(Rule):
    """Clients take one step along the gradient a little way up, as a user would write it.

    Paper: none.

    Args:
        rho: how far up, in units of the gradient's length.
    """

    gradients_per_step = 2
    rho: float

    def round(self, clients, server):
        """One exchange: down x, up what a step changed."""
        return server.at(server.x_P + clients.mean(sharp_step, server.x_P, self.rho))


def sharp_step(cohort, x_P, rho):
    """A step from x along the gradient at x + rho g, on the round's first batch."""
    grad_CP = cohort.gradient(x_P, step=0)
    return -cohort.lr * cohort.gradient(x_P + rho * grad_CP, step=0)


def seldom_or_bad(pool):
    """A selection as a user would write it: those that were chosen least often, weighed by their last loss."""
    there = np.flatnonzero(pool.available_N)
    rare = there[np.argsort(pool.times_N[there], kind="stable")[:4]]
    return dict(zip(rare, 1 + np.nan_to_num(np.abs(pool.loss_N[rare])), strict=True))


def further(x, y):
    """Some of the test examples, further from the origin."""
    return 2 * x[::2], y[::2]


SIZES = (14, 8, 20, 6, 15, 10, 22, 4, 16)
"""Examples of each client: so that no batch of four is left with a single one, whatever is held out."""

FEATURES = {
    "rule": {
        "averaging": lambda w: R.Averaging(weighting=w),
        "averaging, momentum": lambda w: R.Averaging(O.SGD(lr=0.7, momentum=0.9, nesterov=True), w),
        "averaging, Adam": lambda w: R.Averaging(
            O.Adam(lr=0.1, beta2=0.99, eps=1e-3, initial=1e-6, bias_correction=False), w
        ),
        "averaging, clipped": lambda w: R.Averaging(O.SGD(lr=0.7, momentum=0.5), w, clip_norm=0.1),
        "FedProx": lambda w: R.FedProx(mu=0.5, weighting=w),
        "MOON": lambda w: R.MOON(mu=2.0, weighting=w),
        # With a wider margin, the change for a missing class rounds to zero and loses its sign.
        "FedLC": lambda w: R.FedLC(tau=0.04, weighting=w),
        "HeteroFL": lambda w: R.HeteroFL(by_label=True, weighting=w),
        "FjORD": lambda w: R.FjORD(weighting=w),
        "SCAFFOLD": lambda w: R.Scaffold(server_lr=0.8),
        "SCAFFOLD I": lambda w: R.Scaffold("I"),
        "SCAFFOLD, fresh": lambda w: R.Scaffold("fresh", 0.8),
        "Scaffnew": lambda w: R.Scaffnew(),
        "FedExP": lambda w: R.FedExP(eps=0.01, weighting=w),
        "FedDF": lambda w: R.FedDF(steps=2, lr=0.05, weighting=w, eps=0.03),
        "FedMD": lambda w: R.FedMD(examples=4, epochs=2),
        "FedGen": lambda w: R.FedGen(0.5, 0.3, 0.9, 2, 0.01, 6, hidden=2, noise=2, weighting=w),
        "FedNova": lambda w: R.FedNova(mu=0.1, server=O.SGD(lr=0.5, momentum=0.5), weighting=w),
        "QFedAvg": lambda w: R.QFedAvg(q=1.0, lipschitz=4.0, weighting=w),
        "FedDyn": lambda w: R.FedDyn(alpha=0.1, weighting=w),
        "AgnosticFL": lambda w: R.AgnosticFL(lr=0.1),
        "SlowMo": lambda w: R.SlowMo(alpha=0.8, weighting=w),
        "DiLoCo": lambda w: R.DiLoCo(),
        "streaming": lambda w: R.StreamingDiLoCo(2, mix=0.3),
        "streaming, delayed": lambda w: R.StreamingDiLoCo(1, delay=1, mix=0.5),
        "NoLoCo": lambda w: R.NoLoCo(),
        "DES-LOC": lambda w: R.DESLOC(first=1, second=2),
        "two levels": lambda w: R.Hierarchical(
            3, 2, O.SGD(lr=0.8, momentum=0.5), w, up=900.0, down=4000.0, latency=0.5
        ),
        "Downpour": lambda w: R.Downpour(),
        "MIME": lambda w: R.MimeLite(lr=0.8, weighting=w),
        "median": lambda w: R.Robust(rs.aggregators.Median()),
        "Bulyan": lambda w: R.Robust(rs.aggregators.Bulyan(1)),
        "FedGA": lambda w: R.FedGA(beta=0.1, weighting=w),
        "GradAlign": lambda w: R.GradAlign(beta=0.1, weighting=w),
        "majority": lambda w: R.MajorityVote(vote=rs.compressors.Sign(scale="none"), lr=0.02),
        "SparseLoCo": lambda w: R.SparseLoCo(
            0.8, 0.9, C.TileTopK(0.4, tile=4, values=C.Bins()), "senders" if w == "examples" else "all"
        ),
        "DeMo": lambda w: R.DeMo(0.9, 0.1, C.DCT(C.TileTopK(k=2, tile=5), tile=5)),
        "Ditto": lambda w: R.Ditto(lam=0.5, weighting=w),
        "APFL": lambda w: R.APFL(alpha=0.4, weighting=w),
        "pFedMe": lambda w: R.PFedMe(lam=2.0, inner_steps=2, lr=0.1, beta=0.9, weighting=w),
        "IFCA": lambda w: R.IFCA(2, w),
        "CFL": lambda w: R.CFL(10.0, 1e-4, 1, w),
        "FedAMP": lambda w: R.FedAMP(0.5, 0.3),
        "Per-FedAvg": lambda w: R.PerFedAvg(0.1, w),
        "FedRep": lambda w: R.FedRep(2, weighting=w),
        # With a larger gamma, a missing class has no gradient: its change has no sign, and the other two tie.
        "FedRoD": lambda w: R.FedRoD(0.05, weighting=w),
        "FedProto": lambda w: R.FedProto(0.5, "head"),
        "alone": lambda w: R.LocalOnly(),
        "EASGD": lambda w: R.EASGD(),
        "gossip": lambda w: R.Gossip(T.Ring(), period=2),
        "gossip, mixing first": lambda w: R.Gossip(T.Ring(), "combine-then-adapt"),
        "post-local SGD": lambda w: R.Gossip(None, period=2, warmup=1),
        "leader": lambda w: R.Leader(global_link=700.0 if w == "uniform" else None),
        "gradient tracking": lambda w: R.GradientTracking(T.Ring()),
        "exact diffusion": lambda w: R.ExactDiffusion(T.Ring()),
        "CHOCO-SGD": lambda w: R.ChocoSGD(T.Ring(), C.TopK(0.5), consensus=0.5),
        "step by step": lambda w: R.SequentialGradAlign(beta=0.1, weighting=w),
        "a user's rule": lambda w: Sharpness(0.05),
        "FedAsync": lambda w: R.FedAsync(rho=0.2),
        "FedBuff": lambda w: R.FedBuff(buffer=3, server=O.SGD(lr=0.8, momentum=0.3)),
        "FedBuff, one": lambda w: R.FedBuff(buffer=1),
        "asynchronous SGD": lambda w: R.AsyncSGD(),
        "asynchronous DiLoCo": lambda w: R.AsyncDiLoCo(lr=0.3, momentum=0.5, buffer=2, round_is="arrival"),
        "asynchronous DiLoCo by buffers": lambda w: R.AsyncDiLoCo(
            lr=0.3, momentum=0.5, buffer=2, round_is="buffer"
        ),
        "asynchronous DOWNPOUR": lambda w: R.AsyncDownpour(),
        "asynchronous EASGD": lambda w: R.AsyncEASGD(),
    },
    "weighting": {"examples": "examples", "uniform": "uniform"},
    "model": {
        "linear": lambda outputs: nn.Sequential(nn.Linear(5, outputs)),
        "normalised": lambda outputs: nn.Sequential(
            nn.Linear(5, 6, bias=False), nn.BatchNorm1d(6, eps=0.1), nn.Tanh(), nn.Linear(6, outputs)
        ),
    },
    "optimizer": {
        "SGD": {"optimizer": O.SGD(lr=0.1)},
        "momentum": {"optimizer": O.SGD(lr=0.03, momentum=0.9, weight_decay=0.01)},
        "Adam, kept": {"optimizer": O.Adam(lr=0.03, eps=0.03), "keep_state": True},
        "SAM": {"optimizer": O.SAM(lr=0.1, rho=0.2)},
        "schedule-free": {"optimizer": O.ScheduleFreeAdamW(0.05, 0.6, eps=0.03, weight_decay=0.1)},
        # Short steps, since each amplifies the rounding of a gradient of low rank some 500 times.
        "Muon, kept": {
            "optimizer": O.Muon(0.004, 0.8, 0.5, ["0.*"], adamw_factor=5, eps=0.03),
            "keep_state": True,
        },
    },
    "work": {
        "steps": {"steps": 3, "batch_size": 4},
        "long epochs": {"steps": 3, "batch_size": 4, "shuffle": "across rounds"},
        "one step": {"steps": 1, "batch_size": 4},
        "epochs": {"epochs": 2, "batch_size": 4},
        "whole data": {"steps": 2},
        "equal time": {"steps": 7, "batch_size": 4, "work": "equal time"},
    },
    "clipping": {
        "unclipped": {},
        "short gradients": {"clip_norm": 0.6},
        "private": {"privacy": P.DPSGD(clip=0.8, noise_multiplier=0.7)},
    },
    "batches": {"one batch": 1, "two batches": 2},
    "short batches": {"kept": False, "dropped": True},
    "schedule": {
        "constant": lambda lr: lr,
        "cosine": lambda lr: S.Cosine(lr, steps=12, final=lr / 10),
        "warm, stable, decay": lambda lr: S.WarmUp(
            steps=2, then=S.StableDecay(lr, None, lr / 5, 6, decay=0.7)
        ),
    },
    "layers": {
        "alike": lambda head: [],
        "matrices decay": lambda head: [O.Layers(weight_decay=0.2), O.Layers(max_axes=1, weight_decay=0)],
        "faster head": lambda head: [
            O.Layers(head, lr_factor=2),
            O.Layers("0.weight", lr=S.Step(0.05, 1, 0.5)),
        ],
        "head by AdamW": lambda head: [O.Layers(head, optimizer=O.AdamW(S.Cosine(0.03, steps=15), eps=1e-2))],
    },
    "keep": {
        "nothing": {"linear": [], "normalised": []},
        "output": {"linear": ["0.bias"], "normalised": ["3.*"]},
        "normalisation": {"linear": ["0.weight"], "normalised": ["1.*"]},
    },
    "uplink": {
        "as it is": (),
        "clipped": (P.Clip(0.3),),
        "top-k": (C.TopK(0.3),),
        "top-k, feedback": (C.Feedback(C.TopK(0.3)),),
        "bins, fading feedback": (C.Feedback(C.Bins(), decay=0.8),),
        "four bits by layer": (C.ByLayer("0.*", C.BlockFloat("e2m1", 4)),),
        "cosines in tiles": (C.DCT(C.TileTopK(k=2, tile=5), tile=5),),
        "shared factors": (C.Feedback(C.PowerSGD(1, 1.0, shared=True)),),
        "signs": (C.Sign(),),
        "signs, feedback": (C.Feedback(C.Sign()),),
        "flipped": (A.SignFlip(HOSTILE, 2.0), P.Clip(1.0)),
        "scaled": (A.Scale(HOSTILE, 3.0),),
        "inner product": (A.InnerProduct(HOSTILE, 0.5),),
        "wrong labels": (A.LabelFlip(HOSTILE),),
        "a backdoor": (A.Backdoor(HOSTILE, 1, 0.4, ((1, 0),), (0, 2), (1, 5)), A.Scale(HOSTILE, 2.0)),
        "for a while": (A.During(A.LabelFlip(HOSTILE), 2, 2), A.During(A.Scale(HOSTILE, 2.0), 2)),
        "mimicked": (A.Mimic(HOSTILE), C.TopK(0.5)),
    },
    "time": {
        "none": {},
        "for all": {"devices": DEVICES},
        "the first four": {"devices": DEVICES, "waiting": D.FirstOf(4)},
        "until a deadline": {"devices": DEVICES, "waiting": D.Deadline(7.3)},
        "sessions": {"devices": rs.Devices(**FIELDS, availability=D.Sessions(20, 10))},
        "a ring": {"devices": rs.Devices(**FIELDS, collectives=True, overlap=0.5)},
        "a changing ring": {
            "devices": rs.Devices(**FIELDS, collectives=True, dropout=0.2, availability=D.Sessions(90, 20))
        },
        "a shared link": {"devices": rs.Devices(**FIELDS, **LINK)},
        "a shared link, sessions": {"devices": rs.Devices(**FIELDS, **LINK, availability=D.Sessions(20, 10))},
        "enough by a deadline": {
            "devices": rs.Devices(**FIELDS, **LINK, availability=D.Sessions(40, 10)),
            "waiting": D.Deadline(7.3, at_least=4),
        },
    },
    "downlink": {"as it is": None, "top-k": C.TopK(0.5)},
    "cohort": {"all": None, "five": 5},
    "selection": {
        "at random": rs.selection.Uniform(),
        "by size": rs.selection.BySize(),
        "Poisson": rs.selection.Poisson(),
        "in turn": rs.selection.RoundRobin(),
        "power of choice": rs.selection.PowerOfChoice(6),
        "Oort": rs.selection.Oort(window=1, exploration=0.5, decay=0.5, cutoff=0.8, clip=0.8),
        "a user's selection": seldom_or_bad,
    },
    "loss": {
        "cross-entropy": None,
        "balanced": L.ClassWeights(),
        "smoothed": L.LabelSmoothing(0.2),
        "focal": L.Focal(),
        "squared": L.SquaredError(),
        "Huber": L.Huber(4.0),
    },
    "metrics": {
        "loss, accuracy": {False: [], True: []},
        "one more": {False: [rs.metrics.BalancedAccuracy()], True: [rs.metrics.MeanAbsoluteError()]},
    },
    "statistics": {"averaged": "averaged", "reestimated": "reestimated"},
    "held out": {
        "nothing": {},
        "test": {"test": 0.25, "models": ["server", "own", "tuned"]},
        "test, validation": {"test": 0.25, "validation": 0.25},
        "validation": {"validation": 0.25},
        "unseen": {"unseen": 0.25},
        "a further test set": {"test_sets": [rs.TestSet("far", change=further)]},
    },
    "form": {
        "looped": "loop",
        "stacked": "stacked",
        "in place": "inplace",
        "fused": "fused",
        "torch.optim": "auto",
        "function": "auto",
    },
    "record": {"unrecorded": None, "recorded": "clients"},
    "examples": {  # eight clients, for the reason of SIZES
        "their own": None,
        "overlapping": rs.partitions.Explicit([range(10 * i, 10 * i + 24) for i in range(9)], overlap=True),
        "dealt anew": rs.partitions.Shared(8),
        "drawn from all": rs.partitions.Shared(8, independent=True),
    },
}

REMEMBERED = ("Adam, kept", "Muon, kept")
STATEFUL = ("momentum", "schedule-free", *REMEMBERED)
ELSEWHERE = ("SAM", "schedule-free")
"""Optimisers that take gradients at other points than the model."""
OWN_STEPS = ("SCAFFOLD", "Scaffnew", "MIME", "GradAlign")
TRACKING = ("gradient tracking", "exact diffusion")
STREAMING = ("streaming", "streaming, delayed")
GOSSIP = ("gossip", "post-local SGD", "gossip, mixing first", "CHOCO-SGD", "NoLoCo", *TRACKING)
EVERYONE = ("leader", "asynchronous EASGD", "DES-LOC", *GOSSIP, *STREAMING)
OWN_MODELS = ("FedMD", "alone", "EASGD", *EVERYONE)
PERSONAL = ("Ditto", "APFL", "pFedMe")
DO_NOT_WAIT = tuple(name for name in FEATURES["rule"] if name.startswith(("FedAsync", "FedBuff", "asynch")))
ONE_GRADIENT = ("majority", "DeMo", "asynchronous SGD", *TRACKING)
TWICE = ("AgnosticFL", "SCAFFOLD, fresh", "FedGA", "GradAlign", "step by step")
NOT_AVERAGED = (
    "APFL",
    "pFedMe",
    "majority",
    "GradAlign",
    "NoLoCo",
    *STREAMING,
    *(name for name in DO_NOT_WAIT if "EASGD" not in name and name != "FedAsync"),
)
CHANGED = tuple(name for name in FEATURES["uplink"] if name not in ("as it is", "wrong labels"))
COVERED = tuple(name for name, parts in FEATURES["uplink"].items() if any(part.covers for part in parts))
SIGNS = ("signs", "signs, feedback")
FEW_VALUES = (*SIGNS, "bins, fading feedback", "four bits by layer", "cosines in tiles")
TIES = "of equal magnitudes rounding decides which are largest"
DEADLINES = ("until a deadline", "enough by a deadline")
KEPT, CUT = ("output", "normalisation"), ("the first four", *DEADLINES)
SESSIONS = ("sessions", "a shared link, sessions")
SEVERAL = ("steps", "long epochs", "epochs", "whole data", "equal time")
OWN_SIZES = ("faster head", "head by AdamW")
BY_LAYER = ("matrices decay", *OWN_SIZES)
ONE_SIZE = (*OWN_STEPS, "FedNova", "SlowMo")

CHOOSING = tuple(name for name in FEATURES["selection"] if name not in ("at random", "power of choice"))
"""Selections that also go with a cohort of all clients, without the default."""

FEWER = ("by size", "a user's selection")
OWN_CODE = ("torch.optim", "function")
NOT_PRIVATE = ("stacked", "in place", "fused", *OWN_CODE)
UNPROTECTED = ("SCAFFOLD I", "QFedAvg", "MIME", "leader", *TWICE)
RINGS = ("a ring", "a changing ring")
LET_JOIN = ("averaging", "DiLoCo", "streaming", "NoLoCo", "DES-LOC", "SparseLoCo", "DeMo")
FIXED_RING = tuple(name for name in FEATURES["rule"] if not name.startswith((*LET_JOIN, "FedRep")))
SHARED = ("dealt anew", "drawn from all")

SUMMED = (
    *(name for name in FEATURES["rule"] if name.startswith(("averaging", "SCAFFOLD"))),
    "FedProx",
    "DiLoCo",
    "FedGA",
)
NOT_SUMMED = ("median", "Bulyan", "two levels", *DO_NOT_WAIT)
REFUSED = (
    ("no batch is the last of an epoch", "short batches", ("dropped",), "work", ("whole data",)),
    ("no batch is the last of an epoch", "short batches", ("dropped",), "clipping", ("private",)),
    ("others have trained on their examples", "examples", ("overlapping",), "held out", ("unseen",)),
    ("an example is spent at several clients", "examples", ("overlapping",), "clipping", ("private",)),
    ("there is only the mean of all", "uplink", ("shared factors",), "rule", NOT_SUMMED),
    ("clients own no examples", "examples", SHARED, "held out", ("test", "test, validation", "unseen")),
    ("clients own no examples", "examples", SHARED, "clipping", ("private",)),
    ("clients own no examples", "examples", SHARED, "uplink", ("wrong labels", "a backdoor", "for a while")),
    ("they do not say what a new worker needs", "time", ("a changing ring",), "rule", FIXED_RING),
    ("a peer's state is private", "time", ("a changing ring",), "keep", KEPT),
    ("a peer's state is private", "time", ("a changing ring",), "clipping", ("private",)),
    (
        "they take the steps themselves",
        "rule",
        (*ONE_GRADIENT, "APFL", "pFedMe", "GradAlign", "step by step", "a user's rule"),
        "form",
        OWN_CODE,
    ),
    (
        "only the function knows its step size",
        "rule",
        ("SCAFFOLD", "Scaffnew", "MIME", "FedNova", "SlowMo"),
        "form",
        ("function",),
    ),
    ("counts of labels are private", "rule", ("FedLC", "HeteroFL"), "clipping", ("private",)),
    ("numbers have no labels", "rule", ("FedLC", "HeteroFL"), "loss", ("squared", "Huber")),
    ("labels are private", "rule", ("HeteroFL",), "uplink", COVERED),
    ("torch has groups of parameters", "form", OWN_CODE, "layers", BY_LAYER),
    ("the function does all of the training", "form", ("function",), "clipping", ("short gradients",)),
    ("the function does all of the training", "form", ("function",), "batches", ("two batches",)),
    ("the function does all of the training", "form", ("function",), "work", ("equal time",)),
    ("the function gets a new loader in each round", "form", ("function",), "work", ("long epochs",)),
    ("private batches are independent", "clipping", ("private",), "work", ("long epochs",)),
    ("they have no gradients of single examples", "clipping", ("private",), "form", NOT_PRIVATE),
    (
        "they read losses",
        "clipping",
        ("private",),
        "selection",
        ("power of choice", "Oort", "a user's selection"),
    ),
    ("its clients report no loss", "rule", ("GradAlign",), "selection", ("Oort",)),
    ("they use losses or full gradients", "clipping", ("private",), "rule", UNPROTECTED),
    ("examples change each other's gradients", "clipping", ("private",), "model", ("normalised",)),
    ("examples change each other's gradients", "clipping", ("private",), "loss", ("balanced",)),
    ("all of a client's data are one batch", "work", ("whole data",), "batches", ("two batches",)),
    ("the mean gradient is not clipped", "rule", ("step by step",), "clipping", ("short gradients",)),
    ("its steps are of the whole network", "optimizer", ELSEWHERE, "layers", BY_LAYER),
    ("they need one step size", "rule", ONE_SIZE, "layers", OWN_SIZES),
    (
        "no optimiser takes their steps",
        "rule",
        ("majority", "DeMo", "gradient tracking", "GradAlign", "a user's rule"),
        "layers",
        BY_LAYER,
    ),
    ("their single step has no state", "rule", ONE_GRADIENT, "layers", ("head by AdamW",)),
    ("one gradient a round is no local training", "rule", ONE_GRADIENT, "work", SEVERAL),
    ("their own steps take the optimiser's place", "rule", OWN_STEPS, "optimizer", (*REMEMBERED, *ELSEWHERE)),
    (
        "their own steps have no momentum",
        "rule",
        ("Scaffnew", "MIME", "GradAlign"),
        "optimizer",
        ("momentum",),
    ),
    ("clients take one gradient at a time", "rule", ("APFL", "pFedMe"), "optimizer", ELSEWHERE),
    (
        "the gradient at x is what they use",
        "rule",
        ("majority", "DeMo", "gradient tracking"),
        "optimizer",
        ("SAM",),
    ),
    ("all take the same number of steps", "rule", ("Scaffnew",), "work", ("epochs", "equal time")),
    ("the vote takes the optimiser's place", "rule", ONE_GRADIENT, "optimizer", STATEFUL),
    (
        "a step's share in the sum is known for SGD alone",
        "rule",
        ("FedNova",),
        "optimizer",
        (*REMEMBERED, *ELSEWHERE),
    ),
    ("two models would share one optimiser's state", "rule", PERSONAL, "optimizer", REMEMBERED),
    ("they mix the models of all clients", "rule", EVERYONE, "cohort", ("five",)),
    (
        "they mix the models of all clients",
        "rule",
        EVERYONE,
        "time",
        (*CUT, "sessions", "a shared link, sessions"),
    ),
    ("clients send whole models, or nothing", "rule", OWN_MODELS, "uplink", CHANGED),
    ("clients send whole models, or nothing", "rule", OWN_MODELS, "downlink", ("top-k",)),
    ("clients have whole models of their own", "rule", (*PERSONAL, "alone"), "keep", KEPT),
    ("clients train nothing", "rule", ("GradAlign", *ONE_GRADIENT), "keep", KEPT),
    ("their steps are the rule's own", "rule", ("step by step", "a user's rule"), "keep", KEPT),
    ("the server's momentum does not reach them", "rule", ("MIME",), "keep", KEPT),
    ("the server hears from clients twice", "rule", TWICE, "time", DEADLINES),
    ("there is nothing to wait for", "rule", ("alone", *DO_NOT_WAIT), "time", CUT),
    ("there is no round that all begin", "rule", DO_NOT_WAIT, "downlink", ("top-k",)),
    ("nobody is slow for a server that does not wait", "rule", DO_NOT_WAIT, "work", ("equal time",)),
    ("clients take one gradient", "rule", ("GradAlign",), "work", ("equal time",)),
    ("nobody knows how fast clients are", "time", ("none",), "work", ("equal time",)),
    ("the vote goes down in a bit or two", "rule", ("majority",), "downlink", ("top-k",)),
    ("clients' running statistics are not averaged", "rule", NOT_AVERAGED, "model", ("normalised",)),
    ("all pass each message on", "time", RINGS, "cohort", ("five",)),
    ("all pass each message on", "time", ("a ring",), "rule", DO_NOT_WAIT),
    ("all pass each message on", "time", RINGS, "selection", CHOOSING),
    ("no cohort is chosen", "rule", tuple(dict.fromkeys((*EVERYONE, *DO_NOT_WAIT))), "selection", CHOOSING),
    ("there are fewer candidates than clients", "cohort", ("all",), "selection", ("power of choice",)),
    (
        "no cohort is chosen",
        "rule",
        tuple(name for name in DO_NOT_WAIT if name not in EVERYONE),
        "selection",
        ("power of choice",),
    ),
    ("there is no single model to ask about", "rule", ("two levels",), "selection", ("power of choice",)),
    ("nobody can be asked", "rule", ("alone",), "selection", ("power of choice",)),
    ("there is no server", "time", RINGS, "downlink", ("top-k",)),
    ("there is no server", "time", ("a ring",), "rule", ("two levels",)),
    ("turns need equal steps", "rule", STREAMING, "work", ("one step", "epochs", "equal time")),
    ("the function takes all steps at once", "rule", STREAMING, "form", ("function",)),
    ("its mean cannot run on through outer steps", "rule", STREAMING, "optimizer", ("schedule-free",)),
    ("it needs two moments", "rule", ("DES-LOC",), "optimizer", ("SGD", "momentum", *ELSEWHERE)),
    ("the moments are the user's", "rule", ("DES-LOC",), "form", OWN_CODE),
    ("the moments are of all layers", "rule", ("DES-LOC",), "keep", KEPT),
    ("there are no running statistics", "model", ("linear",), "statistics", ("reestimated",)),
    ("this form takes perceptrons", "form", ("in place",), "model", ("normalised",)),
    (
        "numbers have no labels",
        "loss",
        ("squared", "Huber"),
        "uplink",
        ("wrong labels", "a backdoor", "for a while"),
    ),
    ("clients have whole models of their own", "rule", ("IFCA", "CFL", "FedAMP", "Per-FedAvg"), "keep", KEPT),
    ("clients choose by their losses", "rule", ("IFCA",), "clipping", ("private",)),
    ("a split needs all updates", "rule", ("CFL",), "cohort", ("five",)),
    ("a split needs all updates", "rule", ("CFL",), "time", (*CUT, *SESSIONS)),
    ("a split needs all updates", "rule", ("CFL",), "selection", CHOOSING),
    ("clients receive different models", "rule", ("CFL", "FedAMP"), "downlink", ("top-k",)),
    ("clients send whole models", "rule", ("FedAMP",), "uplink", CHANGED),
    ("it takes the steps itself", "rule", ("Per-FedAvg",), "form", OWN_CODE),
    ("it takes the steps itself", "rule", ("Per-FedAvg",), "layers", BY_LAYER),
    ("it takes the steps itself", "rule", ("Per-FedAvg",), "optimizer", (*ELSEWHERE, *REMEMBERED)),
    ("they compute with whole models", "rule", ("FedDF", "FedMD", "FedGen"), "keep", KEPT),
    ("counts of labels are private", "rule", ("FedGen",), "clipping", ("private",)),
    ("numbers have no labels", "rule", ("FedGen",), "loss", ("squared", "Huber")),
    ("the rule chooses the examples", "rule", ("FedMD",), "form", ("function",)),
    ("the rule chooses the examples", "rule", ("FedMD",), "work", ("equal time",)),
    ("they count labels, or add epochs", "rule", ("FedRep", "FedRoD", "FedProto"), "clipping", ("private",)),
    ("they count labels", "rule", ("FedRoD", "FedProto"), "loss", ("squared", "Huber")),
    ("clients have whole models of their own", "rule", ("FedRoD", "FedProto"), "keep", KEPT),
    ("the rule chooses the epochs", "rule", ("FedRep",), "form", ("function",)),
    ("the rule chooses the epochs", "rule", ("FedRep",), "work", ("equal time",)),
    ("it takes the steps itself", "rule", ("FedRoD",), "form", OWN_CODE),
    ("it takes the steps itself", "rule", ("FedRoD",), "layers", BY_LAYER),
    ("it takes the steps itself", "rule", ("FedRoD",), "optimizer", (*ELSEWHERE, *REMEMBERED)),
    ("clients send prototypes", "rule", ("FedProto",), "uplink", CHANGED),
    ("clients receive prototypes", "rule", ("FedProto",), "downlink", ("top-k",)),
    ("it needs seven clients", "rule", ("Bulyan",), "cohort", ("five",)),
)
"""Pairs that raysim refuses: why, and of which features which values."""

LEFT_OUT = (
    ("refused, for its kept layers too", "time", ("a changing ring",), "rule", ("FedRep",)),
    ("the state of own code stays with its worker", "time", ("a changing ring",), "form", OWN_CODE),
    ("in own code, a loss draws from torch's seeded generator", "rule", ("FedGen",), "form", OWN_CODE),
    (
        "under deadlines a function's frozen passes take no time, with a warning; test_rule_loss.py has this pair",
        "rule",
        ("MOON",),
        "form",
        ("function",),
    ),
    ("the reference finds the head in a whole row", "rule", ("HeteroFL",), "keep", KEPT),
    (
        "the linear model is all head; test_phases.py has the default",
        "rule",
        ("FedRep",),
        "keep",
        ("nothing",),
    ),
    ("test_phases.py freezes its layers", "rule", ("FedRep",), "optimizer", ("schedule-free",)),
    (
        "the reference compresses only plain means",
        "uplink",
        ("shared factors",),
        "rule",
        tuple(
            name
            for name in FEATURES["rule"]
            if name not in (*SUMMED, *NOT_SUMMED, *OWN_MODELS, "FedAMP", "FedProto")
        ),
    ),
    (
        "torch refuses a batch of one, which SIZES avoid",
        "examples",
        ("overlapping",),
        "model",
        ("normalised",),
    ),
    ("torch's Muon takes matrices alone", "form", OWN_CODE, "optimizer", ("Muon, kept",)),
    ("torch has neither", "form", OWN_CODE, "optimizer", ELSEWHERE),
    ("a function has its own schedule", "form", ("function",), "schedule", ("cosine", "warm, stable, decay")),
    ("one displacement inside the other", "rule", ("step by step",), "optimizer", ELSEWHERE),
    ("the sign of a change that rounds to zero", "rule", ("SCAFFOLD", "SCAFFOLD I"), "uplink", SIGNS),
    (
        "they know what arrives together with theirs",
        "rule",
        DO_NOT_WAIT,
        "uplink",
        ("inner product", "mimicked"),
    ),
    ("rounds with fewer than seven clients are skipped", "rule", ("Bulyan",), "time", (*CUT, *SESSIONS)),
    ("rounds with fewer than seven clients are skipped", "rule", ("Bulyan",), "selection", FEWER),
    ("the sign of a change that rounds to zero", "form", OWN_CODE, "uplink", ("signs",)),
    ("of equally close values rounding decides", "rule", ("Bulyan",), "uplink", FEW_VALUES),
    (TIES, "downlink", ("top-k",), "uplink", FEW_VALUES),
    (TIES, "downlink", ("top-k",), "rule", ("SparseLoCo", "DeMo")),
    (TIES, "rule", ("SparseLoCo", "DeMo"), "uplink", FEW_VALUES),
    (TIES, "rule", ("DeMo",), "uplink", ("top-k", "top-k, feedback", "mimicked")),
    ("the sign of a number that rounds to zero", "rule", ("majority",), "uplink", ("cosines in tiles",)),
)
"""Pairs that are not compared, and why."""


def _pairs(listed):
    return {tuple(sorted(((a, x), (b, y)))): why for why, a, xs, b, ys in listed for x in xs for y in ys}


IMPOSSIBLE, KNOWN = _pairs(REFUSED), _pairs(LEFT_OUT)


def data(numbers):
    """A small problem of three classes, or of the numbers behind them."""
    rng = np.random.default_rng(1)
    x = rng.standard_normal((sum(SIZES) + 40, 5)).astype(np.float32)
    x[: SIZES[0], 1] = x[: SIZES[0], 3] = 0  # a client with dead inputs, about which it has nothing to say
    scores = x @ rng.standard_normal((5, 3)) + 0.5 * rng.standard_normal((len(x), 3))
    y, n = scores.astype(np.float32) if numbers else scores.argmax(1), sum(SIZES)
    return rs.data.Arrays(x[:n], y[:n], x[n:], y[n:])


def experiment(choice):
    """The experiment that a choice of values describes."""
    at = {name: FEATURES[name][value] for name, value in choice.items()}
    ends, numbers = np.cumsum(SIZES), choice["loss"] in ("squared", "Huber")
    shards = [list(range(e - n, e)) for e, n in zip(ends, SIZES, strict=True)]
    optimizer, head = at["optimizer"]["optimizer"], {"linear": "0.bias", "normalised": "3.*"}[choice["model"]]
    recipe = {
        "optimizer": replace(optimizer, lr=at["schedule"](optimizer.lr)),
        **at["clipping"],
        "accumulate": at["batches"],
        "drop_last": at["short batches"],
        "layers": at["layers"](head),
    }
    if choice["rule"] in STREAMING:
        recipe["keep_state"] = True

    def model():
        torch.manual_seed(2)
        return at["model"](3)

    sim = rs.Simulation(
        data=data(numbers),
        partition=at["examples"] or rs.partitions.Explicit(shards),
        model=rs.models.Custom(model),
        loss=at["loss"],
        local=rs.Local(**at["optimizer"] | recipe, **at["work"]),
        rule=at["rule"](at["weighting"]),
        keep=at["keep"][choice["model"]],
        uplink=at["uplink"],
        **at["time"],
        downlink=at["downlink"],
        cohort=at["cohort"],
        selection=at["selection"],
        evaluation=rs.Evaluation(
            **{"test": 0.0} | at["held out"], metrics=at["metrics"][numbers], statistics=at["statistics"]
        ),
        execution=rs.Execution(at["form"], block=4),
        record=at["record"],
        public=data(numbers).x_test[:9] if choice["rule"] in ("FedDF", "FedMD") else None,
        rounds=3,
    )
    return own_code.of(sim, choice["form"] == "function") if choice["form"] in OWN_CODE else sim
