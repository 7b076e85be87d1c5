"""Hundreds of small runs that a release leaves half-way. Each must resume to the release's own end, or warn.

    PYTHONPATH=CHECKOUT_OF_THE_RELEASE python tests/compatibility/spread.py make FOLDER
    python -m tests.compatibility.spread check FOLDER

Run this before a release, for each earlier one. It takes minutes, so ``make_runs.py`` keeps one run for each finding.
Experiments that a release refuses are left out.
"""

import itertools
import json
import shutil
import sys
import tempfile
import warnings
from pathlib import Path

import yaml

import raysim as rs

BASE = yaml.safe_load("""
data: {name: Logistic, clients: 6, dimension: 4, examples: 12, test: 6}
partition: {name: Sizes, clients: 6, exponent: 0.7}
model: {name: MLP, hidden: [4]}
local: {optimizer: {name: SGD, lr: 0.05}, steps: 2, batch_size: 4}
cohort: 3
rounds: 8
checkpoint_every: 2
evaluate_every: 2
""")
RULES = yaml.safe_load("""
- Averaging
- {name: Averaging, server: {name: Yogi, lr: 0.05}, weighting: uniform}
- {name: ADPSGD, topology: Ring}
- APFL
- EAMSGD
- EASGD
- AgnosticFL
- AsyncDiLoCo
- {name: AsyncDiLoCo, buffer: 3}
- {name: AsyncDiLoCo, grace: 0.1, dynamic: true}
- AsyncDownpour
- AsyncEASGD
- AsyncSGD
- {name: ChocoSGD, topology: Ring, compressor: {name: TopK, fraction: 0.5}, consensus: 0.3}
- DiLoCo
- {name: Ditto, lam: 0.1}
- Downpour
- {name: ExactDiffusion, topology: Ring}
- FedAsync
- FedBuff
- {name: FedDyn, alpha: 0.1}
- FedExP
- {name: FedGA, beta: neutral}
- FedNova
- {name: FedProx, mu: 0.1}
- {name: Gossip, topology: Ring}
- {name: Gossip, topology: OnePeerExponential, period: 3}
- {name: GossipAGA, topology: Ring}
- {name: GradAlign, beta: 0.1}
- {name: GradientTracking, topology: Star}
- Leader
- LocalOnly
- {name: MajorityVote, vote: Sign, lr: 0.01}
- MimeLite
- PFedMe
- {name: QFedAvg, q: 1}
- {name: Robust, aggregator: Median}
- {name: Robust, aggregator: GeometricMedian}
- Scaffnew
- Scaffold
- {name: Scaffold, option: I}
- {name: SequentialGradAlign, beta: 0.1}
- SharedStep
- SlowMo
- {name: StochasticGradientPush, topology: OneSidedRing}
""")
DEVICES = "speed: LogNormal, step_seconds: 0.1, up: 1.0e+4, down: 2.0e+4, latency: 0.05"
TOP = "{name: TopK, fraction: 0.3}"
FOR_EVERY_RULE = yaml.safe_load(f"""
plain: {{}}
drift: {{probes: [Drift]}}
timed: {{devices: {{{DEVICES}}}}}
equal time: {{devices: {{{DEVICES}}}, local: {{work: equal time}}}}
ties: {{devices: {{step_seconds: 0.1, speed: {{name: Tiers, values: [1, 3], shares: [0.5, 0.5]}}}}}}
unequal: {{devices: {{speed: LogNormal, example_seconds: 0.1}}, local: {{steps: null, epochs: 1}}}}
deadline: {{devices: {{{DEVICES}}}, waiting: {{name: Deadline, seconds: 0.4}}}}
compressed: {{uplink: [{{name: Feedback, compressor: {TOP}}}]}}
broadcast: {{downlink: Natural}}
personal: {{keep: ["*bias"], evaluation: {{validation: 0.1, test: 0.2}}}}
statistics: {{data: {{name: Digits, test: 50}}, partition: {{name: IID, clients: 6}},
  model: {{name: CNN, channels: [2, 2], hidden: 4, norm: batch}}}}
""")
FOR_SOME_RULES = yaml.safe_load(f"""
bits up: {{stop: [{{bits_up: 19000}}]}}
bits down: {{stop: [{{bits_down: 19000}}]}}
updates: {{stop: [{{client_updates: 20}}]}}
simulated time: {{stop: [{{sim_seconds: 2.9}}], devices: {{{DEVICES}}}}}
patience: {{stop: [{{patience: 3, min_change: 1}}]}}
dropout: {{devices: {{{DEVICES}, dropout: 0.3}}}}
jitter: {{devices: {{{DEVICES}, jitter: LogNormal}}}}
equal devices: {{devices: {{step_seconds: 0.1, latency: 0.1}}}}
sessions: {{devices: {{{DEVICES}, availability: {{name: Sessions, "on": 1, "off": 1}}}}}}
days: {{devices: {{{DEVICES}, availability: {{name: Diurnal, "on": 1, spread: 0.5, day: 2}}}}}}
server link: {{devices: {{{DEVICES}, server_up: 3.0e+4, server_down: 3.0e+4}}}}
first: {{devices: {{{DEVICES}}}, waiting: {{name: FirstOf, count: 2}}}}
first of signs: {{devices: {{step_seconds: 0.1, up: 100}}, waiting: {{name: FirstOf, count: 2}}, uplink: [Sign]}}
timed signs: {{devices: {{step_seconds: 0.1, up: 100}}, uplink: [Sign]}}
exact deadline: {{devices: {{step_seconds: 0.1, latency: 0.05}}, waiting: {{name: Deadline, seconds: 0.3}}}}
skipped: {{devices: {{{DEVICES}}}, waiting: {{name: Deadline, seconds: 0.4, at_least: 3}}}}
skipped downlink: {{devices: {{{DEVICES}}}, waiting: {{name: Deadline, seconds: 0.4, at_least: 5}}, cohort: null,
  downlink: {TOP}}}
late downlink: {{devices: {{{DEVICES}}}, waiting: {{name: FirstOf, count: 4}}, cohort: null, downlink: {TOP}}}
state: {{local: {{optimizer: {{name: Adam, lr: 0.05}}, keep_state: true}}, devices: {{{DEVICES}}}}}
tuned: {{local: {{optimizer: {{name: Adam, lr: 0.05}}, keep_state: true}}, devices: {{{DEVICES}}},
  evaluation: {{test: 0.2, models: [server, tuned]}}}}
unseen: {{evaluation: {{unseen: 0.2, test: 0.2, metrics: [AUROC, MacroF1, CalibrationError]}}}}
probes: {{probes: [Drift, GradientDeviation, GradientVariance]}}
consensus: {{probes: [Consensus]}}
adversarial: {{local: {{objective: {{name: Adversarial, radius: 0.1}}}}, devices: {{{DEVICES}}}}}
private: {{uplink: [{{name: GaussianMechanism, noise_multiplier: 1, clip: {{name: Clip, norm: 0.5}}, delta: 0.001}}]}}
""")
FOR_AVERAGING = yaml.safe_load(f"""
uplink: [[{{name: QSGD, levels: 4}}], [{{name: DPSign, epsilon: 0.9, delta: 0.001, sensitivity: 1}}],
  [{{name: MomentumCorrection, compressor: {TOP}}}],
  [PowerSGD], [{{name: RandomK, fraction: 0.3}}], [Sign], [{{name: StochasticSign, bound: max}}], [Ternary],
  [{{name: AdaptiveClip, initial: 0.1}}], [{{name: InnerProduct, hostile: 0.3}}], [{{name: LabelFlip, hostile: 0.3}}],
  [{{name: LittleIsEnough, hostile: 0.3}}], [{{name: Mimic, hostile: 0.3}}],
  [{{name: Noise, hostile: 0.3, std: 0.1}}]]
downlink: [Sign, {TOP}, PowerSGD]
loss: [Focal, LabelSmoothing, ClassWeights]
rule: [{{name: Robust, aggregator: {{name: Krum, byzantine: 0}}}},
  {{name: Robust, aggregator: {{name: CenteredClipping, radius: 1}}}}]
partition: [{{name: Dirichlet, clients: 6, alpha: 0.5}}, {{name: LabelShards, clients: 6, labels_per_client: 1}},
  {{name: SortedMix, clients: 6, iid_fraction: 0.3}}, ByGroup]
local: [{{optimizer: ASAM}}, {{optimizer: SAM}}, {{optimizer: Adagrad}}, {{optimizer: AdamW}}, {{optimizer: Armijo}},
  {{optimizer: MaSS}}, {{optimizer: PolyakStep}}, {{batch_size: null}}, {{shuffle: false}},
  {{optimizer: {{name: SGD, lr: 0.05, weight_decay: 0.1, momentum: 0.9}}}}]
""")
LOCALS = yaml.safe_load("""
- {}
- {steps: 1, epochs: null}
- {optimizer: {name: SGD, lr: 0.05, momentum: 0.9, nesterov: true}, keep_state: true}
- {optimizer: {name: Armijo, lr: 1.0}, steps: 1, epochs: null, keep_state: true}
""")
"""Local training to try in turn, since some rules need their own."""


def changes():
    """Name and changed fields of each experiment."""
    for (i, rule), (name, fields) in itertools.product(enumerate(RULES), FOR_EVERY_RULE.items()):
        yield f"{name}, {rule if isinstance(rule, str) else rule['name']} {i}", {"rule": rule, **fields}
    some = {"Averaging": {}, "FedAsync": {}, "FedBuff": {}, "MimeLite": {}, "Gossip": {"topology": "Ring"}}
    some |= {"ADPSGD": {"topology": "Ring"}, "MajorityVote": {"vote": "Sign", "lr": 0.01}}
    for rule, (name, fields) in itertools.product(some, FOR_SOME_RULES.items()):
        yield f"{name}, {rule}", {"rule": {"name": rule, **some[rule]}, **fields}
    for field, values in FOR_AVERAGING.items():
        yield from ((f"{field} {i}", {field: value}) for i, value in enumerate(values))


def make(root):
    """Leave each experiment half-way, with the first local training and cohort that the release accepts."""
    import make_runs

    for name, fields in changes():
        refusals = []
        if (root / name).exists():
            continue
        for local, cohort in itertools.product(LOCALS, ({}, {"cohort": None})):
            tree = BASE | fields | cohort | {"local": BASE["local"] | fields.get("local", {}) | local}
            try:
                make_runs.leave(rs.Simulation.from_yaml(yaml.safe_dump(tree)), root / name)
                break
            except Exception as error:  # also the release's own crashes
                shutil.rmtree(root / name, ignore_errors=True)
                refusals.append(error)
        else:
            print(f"left out {name}: {refusals[0]}"[:200])


def check(root):
    """Print the runs that end elsewhere, and return how many of them did not warn."""
    from tests.compatibility.old_ends import resumed

    silent = 0
    for place in sorted(root.iterdir()):
        if not (place / "run").exists():  # it ended before round 4
            continue
        with tempfile.TemporaryDirectory() as copy:
            try:
                _, differences, faults = resumed(Path(shutil.copytree(place, Path(copy) / "copy")))
            except rs.ConfigError as error:
                print("refused", place.name, error)
                continue
        if differences:
            silent += not faults
            print("warned" if faults else "SILENT", place.name, json.dumps(differences)[:300], flush=True)
    return silent


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    rs.Result.save_figures = lambda _: []  # they take longer than the runs
    sys.exit(bool({"make": make, "check": check}[sys.argv[1]](Path(sys.argv[2]))))
