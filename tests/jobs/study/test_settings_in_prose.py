"""The protocol names every setting that affects a result, once, and nothing about the author's machine."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._experiment import config
from raysim._experiment.config.list_fields import field_type_and_value
from tests.jobs.study.prose import settings_in_protocol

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
WITHOUT_EFFECT = "name loggers probes record placement checkpoint_every checkpoint_seconds keep_checkpoints"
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
        if path.partition(".")[0] in WITHOUT_EFFECT.split() or type(value) not in (
            bool,
            int,
            float,
            type(None),
        ):
            continue
        other = {bool: not value, int: (value or 0) + 1}.get(type(value), 0.123)
        try:
            changed = experiment.replaced({path: other})
        except (rs.ConfigError, UserWarning):
            refused.append(path)
            continue
        shown[path] = settings_in_protocol(changed) != settings_in_protocol(experiment)
    assert refused == REFUSED.split()
    assert len(shown) > 25
    assert all(shown.values()), shown


@pytest.mark.slow
def test_each_setting_stands_where_it_is_decided(tmp_path, blank_figures):
    study = rs.Study.from_yaml(f"""{TEXT}
study:
  seeds: 1
  variants: {{plain: {{rule: Averaging}}, ours: {{rule: {{name: FedProx, mu: 0.037}}}}}}
  conditions: {{skew: {{high: , low: {{partition.alpha: 9.0}}}}, size: {{few: {{cohort: 2}}, many: {{cohort: 6}}}}}}
rounds: 1
""")
    study.run(None).write(tmp_path)
    text = (tmp_path / "protocol.md").read_text().replace("\\", "")
    for words in (
        "The data set is ",
        "The clients' optimiser is SGD (learning rate = 0.137, momentum = 0.83).",
        "the uplink transforms [SignFlip (hostile = 0.25",
        "ours uses the rule FedProx (",
        "μ = 0.037",
        "Runs with skew low use the partition Dirichlet (8 clients, α = 9.0",
        "Runs with size few use clients per round = 2.",
    ):
        assert text.count(words) == 1, (words, text)
    assert "None" not in text


def test_a_tuned_field_shows_no_value():
    text = settings_in_protocol(rs.Simulation.from_yaml(TEXT), tuned=["local.optimizer.lr"])
    assert "SGD (tuned learning rate, momentum = 0.83)" in text


def test_folders_arrays_and_addresses_stay_out():
    experiment = rs.Simulation.from_yaml(TEXT).replaced(model=torch.nn.Linear(3, 2))
    x = np.full((40, 3), 0.777, "f4")
    y = np.arange(40) % 2
    for data in (
        rs.data.Npz("/home/author/mine.npz"),
        rs.data.MNIST("/home/author"),
        rs.data.Arrays(x, y, x, y),
    ):
        text = settings_in_protocol(experiment.replaced(data=data))
        assert type(data).__name__ in text
        assert not any(word in text for word in ("author", "0.777", "0x"))
