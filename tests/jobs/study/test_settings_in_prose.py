"""The protocol names every setting that affects a result, once, and nothing about the author's machine."""

import numpy as np
import torch

import raysim as rs
from raysim._experiment import config
from raysim._experiment.config.list_fields import field_type_and_value
from raysim._jobs.study.settings_in_prose import WITHOUT_EFFECT, describe_settings, settings_as_text

TEXT = """
data: Digits
partition: {name: Dirichlet, clients: 8, alpha: 0.3}
model: MLP
local: {optimizer: {name: SGD, lr: 0.137, momentum: 0.83}, steps: 2, batch_size: 16, clip_norm: 1.7}
uplink: [{name: SignFlip, hostile: 0.25}, {name: Feedback, compressor: {name: TopK, fraction: 0.13}}]
rule: {name: FedAdam, lr: 0.01}
devices: {step_seconds: 1.5}
stop: [{patience: 3}]
"""
REFUSED = """
partition.overlap loss local.epochs local.head_steps local.objective local.scheduler local.train local.privacy
downlink devices.example_seconds devices.jitter devices.availability devices.flops devices.overlap
devices.dropout_steps waiting stop.0.target stop.0.metric stop.0.mode stop.0.bits_up stop.0.bits_down
stop.0.client_updates stop.0.sim_seconds stop.0.seconds stop.0.epsilon stop.0.examples_seen stop.0.tokens_seen
stop.0.example_epsilon evaluation.clients evaluation.every evaluation.function evaluation.better execution.block
"""
"""The fields that take no number in this experiment, or in which it would have no effect."""


def test_a_change_of_any_number_or_switch_shows():
    experiment = rs.Simulation.from_yaml(TEXT)
    shown, refused = {}, []
    for path in config.all_paths(experiment):
        value = field_type_and_value(experiment, path)[1]
        if path.partition(".")[0] in WITHOUT_EFFECT or type(value) not in (bool, int, float, type(None)):
            continue
        other = {bool: not value, int: (value or 0) + 1}.get(type(value), 0.123)
        try:
            changed = experiment.replaced({path: other})
        except (rs.ConfigError, UserWarning):
            refused.append(path)
            continue
        shown[path] = settings_as_text(changed) != settings_as_text(experiment)
    assert refused == REFUSED.split()
    assert len(shown) > 25
    assert all(shown.values()), shown


def test_each_setting_stands_where_it_is_decided():
    study = rs.Study.from_yaml(f"""{TEXT}
study:
  variants: {{plain: {{rule: Averaging}}, ours: {{rule: {{name: FedProx, mu: 0.037}}}}}}
  conditions: {{skew: {{high: , low: {{partition.alpha: 9.0}}}}, size: {{few: {{cohort: 2}}, many: {{cohort: 6}}}}}}
""")
    settings = {name: settings_as_text(each, ["local.optimizer.lr"]) for name, each in study.variants.items()}
    *shared, _, ours, _, low, few, _ = describe_settings(settings, study.grid, told=["cohort"])
    assert shared[0].startswith("The data set is ")
    assert "The clients' optimiser is SGD (tuned learning rate, momentum = 0.83)." in shared
    assert "the uplink transforms [SignFlip (hostile = 0.25" in shared[-1]
    assert "None" not in " ".join(shared)
    assert ours.startswith("ours uses the rule FedProx (")
    assert "μ = 0.037" in ours
    assert low.startswith("Runs with skew low use the partition Dirichlet (8 clients, α = 9.0")
    assert few == "Runs with size few use clients per round = 2."


def test_folders_arrays_and_addresses_stay_out():
    experiment = rs.Simulation.from_yaml(TEXT).replaced(model=torch.nn.Linear(3, 2))
    x = np.full((40, 3), 0.777, "f4")
    y = np.arange(40) % 2
    for data in (
        rs.data.Npz("/home/author/mine.npz"),
        rs.data.MNIST("/home/author"),
        rs.data.Arrays(x, y, x, y),
    ):
        text = str(settings_as_text(experiment.replaced(data=data)))
        assert type(data).__name__ in text
        assert not any(word in text for word in ("author", "0.777", "0x"))
