"""The names that Flower, PyTorch and papers use, and what to write for them in raysim.

``name_hints.py`` makes messages of these tables. ``tests/system/advice/test_usual_names.py`` tries what they advise.
"""

from __future__ import annotations

from typing import NamedTuple


def _parse_synonym_table(table: str) -> dict[str, tuple[str, ...]]:
    """Read lines ``ours: theirs ...``; a word may have several meanings."""
    meanings: dict[str, tuple[str, ...]] = {}
    for ours, _, theirs in (line.partition(":") for line in table.strip().splitlines()):
        for word in theirs.split():
            meanings[word] = (*meanings.get(word, ()), ours)
    return meanings


SYNONYMS = _parse_synonym_table("""
lr: learning_rate eta step_size stepsize client_lr local_lr eta_l client_learning_rate
server_lr: server_learning_rate global_lr eta_g
momentum: server_momentum
beta1: beta_1 betas
beta2: beta_2
eps: tau epsilon
weight_decay: wd l2
mu: proximal_mu
q: q_param
byzantine: num_malicious_nodes num_malicious_clients num_byzantine f
hostile: byzantine malicious attackers
best: num_nodes_to_select num_clients_to_keep
trim: beta
alpha: beta concentration dirichlet_alpha
norm: clipping_norm max_norm max_grad_norm
clip_norm: max_grad_norm grad_clip gradient_clipping
initial: initial_clipping_norm
quantile: target_clipped_quantile
rate: clip_norm_lr
rounds: num_rounds n_rounds num_server_rounds global_rounds communication_rounds comm_rounds global_epochs
clients: num_clients n_clients num_partitions num_supernodes num_users num_workers workers nodes
fraction_fit: fraction_train participation participation_rate sample_rate frac
cohort: clients_per_round fraction_fit fraction_train participation participation_rate sample_rate frac
epochs: local_epochs num_epochs n_epochs
steps: local_steps num_steps local_iters
batch_size: batch bs local_batch_size
accumulate: gradient_accumulation_steps accumulate_grad_batches
optimizer: optimiser optim opt client_optimizer local_optimizer
server: server_optimizer
rule: strategy algorithm algo method aggregation
data: dataset datasets dataset_name
partition: partitioner split
model: net network initial_parameters initial_arrays
loss: criterion loss_fn loss_function
hidden: hidden_size hidden_dim hidden_sizes hidden_layers
root: data_dir
path: file
y: target label label_column
seed: random_seed random_state
seeds: num_seeds n_seeds repeats
trials: num_samples n_trials num_trials
evaluate_every: eval_every eval_interval eval_freq
stop: early_stopping
uplink: compression compressor
device: gpu gpus cuda num_gpus
topology: graph
folder: out output output_dir save_dir log_dir
progress: verbose
rules: strategies strategy algorithms methods
partitions: partition partitioner partitioners
optimizers: optim optimisers
schedules: schedulers lr_scheduler
run: fit train start simulate start_simulation run_simulation
metrics: history results metrics_centralized metrics_distributed losses_centralized losses_distributed to_dataframe df
model: global_model final_model state_dict parameters arrays
replaced: replace copy update
table: results summary
best: best_params best_config best_trial best_result get_best_result best_hyperparameters
sweep: tune search hpo grid
compare: study benchmark
Simulation: Experiment Simulator Trainer start_simulation run_simulation
""")
"""For each word, raysim's names of what it may mean: fields, arguments, attributes, modules and commands."""


class Field(NamedTuple):
    """A field that people look for in other places, or must set.

    Args:
        override: sets it on a command line.
        argument: sets it in Python, as an argument of ``Simulation``.
    """

    override: str
    argument: str


def _local_training_example(fields: str = "steps=10, batch_size=32", optimizer: str = "") -> str:
    return f"local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1{optimizer}), {fields})"


_DIRICHLET = "partition=rs.partitions.Dirichlet(clients=10, alpha=0.5)"
FIELDS = {
    "data": Field("data=Digits", "data=rs.data.Digits()"),
    "partition": Field("partition='{name: IID, clients: 10}'", "partition=rs.partitions.IID(clients=10)"),
    "clients": Field("partition.clients=10", _DIRICHLET),
    "alpha": Field("partition.alpha=0.5", _DIRICHLET),
    "model": Field("model=MLP", "model=rs.models.MLP()"),
    "local": Field(
        "local='{optimizer: {name: SGD, lr: 0.1}, steps: 10, batch_size: 32}'", _local_training_example()
    ),
    "optimizer": Field("local.optimizer='{name: Adam, lr: 0.001}'", _local_training_example()),
    "lr": Field("local.optimizer.lr=0.1", _local_training_example()),
    "momentum": Field("local.optimizer.momentum=0.9", _local_training_example(optimizer=", momentum=0.9")),
    "weight_decay": Field(
        "local.optimizer.weight_decay=0.001", _local_training_example(optimizer=", weight_decay=0.001")
    ),
    "steps": Field("local.steps=10", _local_training_example()),
    "epochs": Field("local.epochs=1 local.steps=null", _local_training_example("epochs=1, batch_size=32")),
    "batch_size": Field("local.batch_size=32", _local_training_example()),
    "rule": Field("rule=FedAvg", "rule=rs.rules.FedAvg()"),
    "server_lr": Field(
        "rule.server='{name: SGD, lr: 0.5}'", "rule=rs.rules.FedAvg(server=rs.optimizers.SGD(lr=0.5))"
    ),
    "topology": Field(
        "rule=Gossip rule.topology=Ring", "rule=rs.rules.Gossip(topology=rs.topologies.Ring())"
    ),
    "aggregator": Field(
        "rule=Robust rule.aggregator=Median", "rule=rs.rules.Robust(aggregator=rs.aggregators.Median())"
    ),
    "cohort": Field("cohort=5", "cohort=5"),
    "fraction_fit": Field("cohort=0.1", "cohort=0.1"),
    "rounds": Field("rounds=20", "rounds=20"),
    "seed": Field("seed=1", "seed=1"),
    "device": Field("placement.device=cuda", 'placement=rs.Placement(device="cuda")'),
    "actors": Field("placement.actors=2", "placement=rs.Placement(actors=2)"),
}

_ROBUST = "Robust(aggregator={})"
_PRIVATE = "uplink=[GaussianMechanism(noise_multiplier=..., clip={})] beside any rule"
STRATEGIES = {
    "FedMedian": _ROBUST.format("Median()"),
    "FedTrimmedAvg": _ROBUST.format("TrimmedMean(trim=...)"),
    "Krum": _ROBUST.format("Krum(byzantine=...)"),
    "MultiKrum": _ROBUST.format("Krum(byzantine=..., best=...)"),
    "Bulyan": _ROBUST.format("Bulyan(byzantine=...)"),
    "FedOpt": "Averaging(server=...)",
    **{
        f"DifferentialPrivacy{side}Side{kind}Clipping": _PRIVATE.format(clip)
        for side in ("Client", "Server")
        for kind, clip in (("Fixed", "Clip(norm=...)"), ("Adaptive", "AdaptiveClip(initial=...)"))
    },
}
"""Flower's strategies that are no rule of their own."""

_KEEP = "Averaging() with keep=[...] beside it, which names {}"
METHODS = {
    "FedBN": _KEEP.format("the layers of batch normalisation"),
    "FedPer": _KEEP.format("the last layers"),
    "LGFedAvg": _KEEP.format("the first layers"),
    "FedSGD": "Averaging() with Local(steps=1)",
    "DPFedAvg": _PRIVATE.format("Clip(norm=...)"),
    "HierFAVG": "Hierarchical(groups=...)",
}
"""Published methods that are no rule of their own."""
