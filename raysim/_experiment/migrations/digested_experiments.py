"""Finds the calibrations of formats 1 and 2, which store only a digest of their experiment.

That digest is of the experiment with every field written out, so it needs the fields of that release. Later files hold
the experiment itself, so this list never grows.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from typing import Any

import numpy as np

from raysim._clients.backend_choice import Execution
from raysim._core.local_training_settings import Local
from raysim._core.plugin import Plugin
from raysim._experiment import config
from raysim._experiment.config import to_plain
from raysim._experiment.simulation import Simulation

_FIELDS = """
ADPSGD topology; APFL alpha adaptive server weighting; Abstaining vote; Adagrad lr eps initial; Adam lr beta1 beta2
eps weight_decay bias_correction initial; AdamW lr beta1 beta2 eps weight_decay; AdaptiveClip initial quantile rate
noise; Adversarial radius steps step_size norm random_start clip; AgnosticFL lr server; Aligned optimizer mean_P beta;
Armijo lr sigma backtrack growth max_step tries scale; Arrays x_train y_train x_test y_test groups classes loss
normalize; AsyncDiLoCo lr momentum power buffer grace dynamic least; AsyncEASGD beta alpha; AsyncSGD adaptive;
Averaging server weighting; Bucketing aggregator size; ByGroup clients; Bytes mask; CIFAR10 root download augment;
CIFAR100 root download augment; CNN channels hidden norm; CalibrationError bins; CenteredClipping radius iterations;
CharGRU embedding hidden layers; CharLSTM embedding hidden layers; Characters mask; ChocoSGD topology compressor
consensus; Chosen clients value others; ClassWeights weights loss; Clip norm; Column path column; ComponentDecoupled
scales examples test seed; Constant lr; Constants L L1 mu kappa_tilde; Cosine lr rounds final; Custom factory output;
DPSign epsilon delta sensitivity; DataFrame frame; Deadline seconds at_least; DeepReLU width depth; DenseNet growth
blocks norm groups; DenseNet121 norm groups; Devices step_seconds example_seconds speed jitter up down latency
availability dropout; DiLoCo lr momentum; Digits copies test; Dirichlet clients alpha min_examples; Ditto lam server
weighting; Diurnal on spread day; EAMSGD beta alpha; EASGD beta alpha; ErdosRenyi probability seed; Evaluation
validation test unseen models clients every statistics metrics; ExactDiffusion topology lazy; Execution form block
precision; Explicit indices; ExplicitMixing matrix; FashionMNIST root download; FedAsync mixing weighting a b rho;
FedBuff buffer power server; FedDyn alpha weighting; FedGA beta server weighting; FedNova mu server weighting; FedProx
mu server weighting; Feedback compressor; FirstOf count; Focal gamma; GaussianMechanism noise_multiplier clip delta
at; GaussianRegression eigenvalues examples test noise seed; GeometricMedian iterations smoothing; Gossip topology
order period; GossipAGA topology period warmup; GradAlign beta server weighting; GradientTracking topology; HeadFirst
lr optimizer steps own_P; Huber delta; HuggingFace hub folder dataset x y clients subset revision train test tokenizer
length size channels classes normalize; IID clients; ImageFolder folder layout train test size channels classes
normalize; InnerProduct hostile scale; InverseSqrt lr; Krum byzantine best; LabelFlip hostile mapping; LabelShards
clients labels_per_client; LabelSmoothing smoothing; Leader pull global_pull groups global_every pull_at score window;
Leaf dataset folder clients tokenizer length images size classes normalize; Linear bias; LittleIsEnough hostile z;
LoRA model rank alpha targets dropout trained; Local optimizer steps epochs batch_size shuffle keep_state head_steps
objective work; LogNormal median sigma; Logistic clients dimension examples test scale heterogeneity seed; MLP hidden
activation; MLflow uri experiment; MNIST root download; MaSS lr momentum secondary alpha kappa weight_decay;
MajorityVote vote lr ties feedback zeros; MimeLite momentum lr weighting; Mimic hostile; ModelLoss labels;
MomentumCorrection compressor momentum masking; Noise hostile std add; Npz path normalize classes; OnDisk x_train
y_train x_test y_test groups x y owner normalize classes; OwnLoss function labels; OwnMetric function better name;
PFedMe lam inner_steps lr beta weighting; Pareto shape cap highest; Placement actors cpus_per_actor gpus_per_actor
threads device address timeout wait; PolyakStep lr c minimum growth; PowerSGD rank min_compression; Pretrained hub
folder tokenizer mask; QFedAvg q lipschitz; QSGD levels bucket norm; Quadratic clients dimension examples condition
heterogeneity curvature_spread seed; RandomK fraction scaled; RandomPush out seed; RandomRegular degree seed; ResNet
depth norm groups stride; Robust aggregator server; SGD lr momentum nesterov weight_decay; Scaffold option server_lr;
Scale hostile factor; SequentialGradAlign beta server weighting; Sessions on off; SharedStep step server; Sign scale;
SignFlip hostile scale; Simulation data partition model loss local keep rule uplink downlink cohort devices waiting
rounds stop seed evaluate_every evaluation checkpoint_every probes loggers execution placement name; Sizes clients
exponent; SlowMo alpha beta weighting; SortedMix clients iid_fraction; Step lr every factor; StochasticGradientPush
topology; StochasticSign bound scaled; Stop target patience metric min_change mode bits_up bits_down client_updates
sim_seconds seconds; TFF folder clients x y tokenizer length classes normalize; Table path y clients features test
categories encode missing standardize target min_rows separator encoding decimal seed; Tabular embedding hidden
activation; Teacher dimension width examples test noise sphere positive seed; TensorBoard folder; Ternary per_layer;
TestFile path; Text path length test_fraction tokenizer; Tiers values shares; TopK fraction per_layer; TopKAccuracy k;
TorchDataset train test clients classes normalize; Trace path repeat; Trackio project; Transformer width layers heads
positions dropout; TrimmedMean trim; TwoLayer width scale signs; Uniform low high; UnitSphere data targets; WandB
project entity mode; WarmUp rounds then; Words size pattern mask; Yogi lr beta1 beta2 eps initial;
"""
_OF_FORMAT_2: dict[str, set[str]] = {
    name: set(fields) for name, *fields in (entry.split() for entry in _FIELDS.split(";") if entry.strip())
}
"""Fields of each class in format 2."""
_ADDED = {
    "CNN": {"norm"},
    "Custom": {"output"},
    "Execution": {"precision"},
    "Local": {"head_steps", "work"},
    "MajorityVote": {"zeros"},
    "ResNet": {"stride"},
    "Simulation": {"loss", "keep", "devices", "waiting", "stop", "evaluation", "loggers"},
    "Text": {"tokenizer"},
}
_OF_FORMAT_1: dict[str, set[str]] = {
    name: fields - _ADDED.get(name, set()) for name, fields in _OF_FORMAT_2.items()
}
"""Fields of each class in format 1."""


def _as_written_then(value: Any, fields: Mapping[str, set[str]], named: bool = False) -> Any:
    """Return an experiment as an earlier release wrote it, without later fields that have their defaults.

    Args:
        value: the experiment, or a part of it.
        fields: that release's fields, by class.
        named: whether a part's name is among its fields.
    """
    if isinstance(value, tuple):
        return [_as_written_then(part, fields, named=True) for part in value]
    tree = to_plain(value, named)
    if not isinstance(value, Plugin):
        return tree
    known = fields.get(type(value).__name__, set())
    for name, default in config.defaults(value).items():
        part = getattr(value, name)
        if name not in known and part == default:
            tree.pop(name, None)
        elif isinstance(value, Execution) and (name, part) == ("precision", "auto"):
            tree[name] = "float32"
        elif isinstance(part, (Plugin, tuple)):
            tree[name] = _as_written_then(part, fields, named=True)
    return tree


_NO_MATTER = {
    "rounds",
    "evaluate_every",
    "checkpoint_every",
    "checkpoint_seconds",
    "keep_checkpoints",
    "record",
    "name",
    "cohort",
    "placement",
    "loggers",
}


def is_digest(text: str) -> bool:
    """Return whether a calibration holds a digest of its experiment in place of the experiment."""
    return re.fullmatch("[0-9a-f]{16}|in Python only", text) is not None


def calibration_digests(simulation: Simulation) -> list[str]:
    """Return the digests that earlier releases wrote into calibrations of an experiment."""
    if config.opaque(simulation):
        return ["in Python only"]
    digests = []
    for released in (_OF_FORMAT_1, _OF_FORMAT_2):
        tree = _as_written_then(simulation, released)
        plain = {name: value for name, value in tree.items() if name not in _NO_MATTER}
        for threads in {simulation.placement.threads, simulation.placement.threads or 1}:
            facts = plain | {"sampled": simulation.cohort is not None, "threads": threads}
            text = json.dumps(facts, sort_keys=True, default=str)
            digests.append(hashlib.sha256(text.encode()).hexdigest()[:16])
    return digests


def upgrade_calibration(tree: dict[str, Any], local: Local) -> dict[str, Any]:
    """Convert a calibration of an earlier release, which listed each exchange of each kind of round.

    Args:
        tree: the file's content; one of this release is returned as it is.
        local: the local training, which determines a client's amount of work.
    """
    if "patterns" not in tree:
        return tree
    total: dict[str, float] = {}
    for pattern in tree["patterns"]:
        parts = [{"coordinator_s": pattern["coordinator_s"]}]
        for e in pattern["exchanges"]:
            row, mixes = e["row_bytes"], e["kind"] == "mix"
            parts.append(
                {
                    "work_s": e["work_s"],
                    "exchanges": 1,
                    "sent_bytes": sum(e["sent_bytes"]) + e["carried_bytes"],
                    "sum_bytes": row * (e["reduce"] == "sum"),
                    "client_bytes": row * (e["reduce"] == "rows") + e["report_bytes"],
                    "fetched_bytes": row * e["rows"],
                    "mixings": mixes,
                    "mixed_bytes": row * mixes,
                }
            )
        for name, value in (item for each in parts for item in each.items()):
            total[name] = total.get(name, 0.0) + pattern["share"] * value
    work_N, evaluation, memory = local.work_of(np.array(tree["sizes"])), tree["evaluation"], tree["memory"]
    return tree | {
        "round": total,
        "largest": float(work_N.max() / work_N.mean()),
        "evaluation_s": evaluation["chunks"] * evaluation["chunk_s"],
        "chunks": evaluation["chunks"],
        "memory": memory | {"row": memory["row"] + memory["mixed"]},
    }
