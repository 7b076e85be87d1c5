"""Every column of raysim's tables: its meaning, its unit, when it appears, and how figures label it.

Upper-case words in a name stand for several columns; ``PLACEHOLDERS`` explains them. A part that reports a new number
adds its column here, for ``raysim describe`` and the reference.
"""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass
from typing import Literal

Mode = Literal["min", "max"]


@dataclass(frozen=True)
class ColumnInfo:
    """The description of a column in raysim's tables, or of a family of columns.

    Args:
        name: its name, perhaps with placeholders.
        meaning: what it holds.
        unit: "bits", "s", "fraction", or what it counts; "" for a plain number or text.
        when: the condition under which it appears; "" if always.
        label: its name in figures and printed tables, if that is not its own with spaces.
        better: whether small ("min") or large ("max") values are better; None if neither is.
    """

    name: str
    meaning: str
    unit: str = ""
    when: str = ""
    label: str = ""
    better: Mode | None = None


@dataclass(frozen=True)
class ColumnGroup:
    """Columns of one table that belong together.

    Args:
        table: the expression that gives the table.
        title: heading of the group.
        about: what holds for all of its columns.
        columns: the columns.
    """

    table: str
    title: str
    about: str
    columns: tuple[ColumnInfo, ...]


RESULT_METRICS = "result.metrics"
AT_RATE = "sim_seconds_at_RATE"
_TOKENS = "if the targets are sequences of tokens"

TOTALS = ColumnGroup(
    RESULT_METRICS,
    "Totals of a run",
    "Totals count from the start of the run.",
    (
        ColumnInfo(
            "round",
            "rounds done; 0 is the initial model.",
            unit="rounds",
            label="communication rounds",
            better="min",
        ),
        ColumnInfo(
            "client_updates",
            "times that a client trained in a round, also if its work was discarded as late.",
            unit="updates",
            label="client updates",
            better="min",
        ),
        ColumnInfo(
            "examples_seen",
            "training examples that all clients together have used. The batch of a local step counts once, however "
            "many gradients or models it serves. If a rule asks for the gradient or the loss on all of a client's "
            "examples, these count once in that exchange. Clients that were late or failed add nothing.",
            unit="examples",
            label="examples",
            better="min",
        ),
        ColumnInfo(
            "tokens_seen",
            "``examples_seen`` times the length of an example's targets. Padding and positions with the label -100 "
            "count too.",
            unit="tokens",
            when=_TOKENS,
            label="tokens",
            better="min",
        ),
        ColumnInfo(
            "bits_up",
            "bits that all clients together have sent, after compression. An uncompressed number takes 32. "
            "A message between two clients counts here and in ``bits_down``.",
            unit="bits",
            label="uplink",
            better="min",
        ),
        ColumnInfo(
            "bits_down",
            "bits that all clients together have received, after compression. A model that goes to ten "
            "clients counts ten times.",
            unit="bits",
            label="downlink",
            better="min",
        ),
        ColumnInfo(
            "top_bits_up",
            "bits that the servers of all groups have sent to the top so far. ``bits_up`` does not include them.",
            unit="bits",
            when="with ``Hierarchical``",
            label="uplink to the top",
            better="min",
        ),
        ColumnInfo(
            "top_bits_down",
            "bits that the servers of all groups have received from the top so far.",
            unit="bits",
            when="with ``Hierarchical``",
            label="downlink from the top",
            better="min",
        ),
        ColumnInfo(
            "seconds",
            "wall time spent in rounds, without start-up and evaluation. It differs from run to run.",
            unit="s",
            label="wall time",
            better="min",
        ),
        ColumnInfo(
            "sim_seconds",
            "simulated time: how long the rounds would have taken on the clients' devices.",
            unit="s",
            when="with ``devices`` or an asynchronous rule",
            label="simulated time",
            better="min",
        ),
        ColumnInfo(
            AT_RATE,
            "simulated time of the same run if every link had the bandwidth RATE.",
            unit="s",
            when="with ``Devices.bandwidths``",
            better="min",
        ),
    ),
)

OF_MODELS = ColumnGroup(
    RESULT_METRICS,
    "The global model",
    "The model is measured after the round, on the data set's whole test set. With ``evaluation.function``, the "
    "columns are the numbers that it returns.",
    (
        ColumnInfo(
            "loss",
            "mean loss of the examples. It is not finite in the last row of a run that diverged. It is left out "
            "if raysim cannot tell which loss fits a training function.",
            label="test loss",
            better="min",
        ),
        ColumnInfo(
            "accuracy",
            "share of correct predictions.",
            unit="fraction",
            when="if the targets are classes or tokens",
            label="test accuracy",
            better="max",
        ),
        ColumnInfo(
            "balanced_accuracy",
            "mean over the classes of their recall.",
            unit="fraction",
            when="with the metric ``BalancedAccuracy``",
            better="max",
        ),
        ColumnInfo(
            "topK_accuracy",
            "share of examples whose class is among the K largest logits.",
            unit="fraction",
            when="with the metric ``TopKAccuracy``",
            better="max",
        ),
        ColumnInfo(
            "macro_f1",
            "mean over the classes of their F1 score.",
            when="with the metric ``MacroF1``",
            better="max",
        ),
        ColumnInfo("auroc", "area under the ROC curve.", when="with the metric ``AUROC``", better="max"),
        ColumnInfo(
            "average_precision",
            "area under the precision-recall curve.",
            when="with the metric ``AveragePrecision``",
            better="max",
        ),
        ColumnInfo(
            "calibration_error",
            "mean distance between the model's confidence and its accuracy.",
            when="with the metric ``CalibrationError``",
            better="min",
        ),
        ColumnInfo(
            "perplexity",
            "exp of the mean cross-entropy of all tokens.",
            when="with the metric ``Perplexity``",
            better="min",
        ),
        ColumnInfo(
            "r2",
            "share of the targets' variance that the model explains.",
            when="with the metric ``R2``",
            better="max",
        ),
        ColumnInfo(
            "mean_absolute_error",
            "mean distance between prediction and target, in the targets' unit.",
            when="with the metric ``MeanAbsoluteError``",
            better="min",
        ),
    ),
)

_KINDS = ColumnGroup(
    RESULT_METRICS,
    "Kinds of client",
    "With the models ``Widths`` and ``ByClient``.",
    (
        ColumnInfo(
            "kindG_METRIC",
            "that kind's part of the global model, on the test set.",
            when="with kinds of client",
        ),
        ColumnInfo(
            "kindG_client_METRIC",
            "``client_METRIC`` over the clients of that kind.",
            when="with ``evaluation.test``",
        ),
    ),
)

SUCCESS = "attack_success"
_FURTHER = ColumnGroup(
    RESULT_METRICS,
    "Further test sets",
    "The global model is measured on these whenever it is measured on the test set.",
    (
        ColumnInfo(
            "SET_METRIC",
            "the METRIC on a further test set, with its unit and direction.",
            when="with ``evaluation.test_sets``",
        ),
        ColumnInfo(
            SUCCESS,
            "share of the test examples of other classes that the model gives to the attacker's target once they have "
            "the trigger. Attacker and defender differ on which direction is better, so stops and sweeps need a "
            "``mode``. Further backdoors have the columns ``attack_success_2`` and so on.",
            unit="fraction",
            when="with the attack ``Backdoor``",
        ),
    ),
)

_SPREAD = "with ``evaluation.test`` or ``unseen``"
_HELD_OUT = ColumnGroup(
    RESULT_METRICS,
    "Held-out examples",
    "A column has the unit of its METRIC. Clients are measured as often as ``evaluation.every`` "
    "says, and only those that ``evaluation.clients`` selects. For example, "
    "``client_accuracy_worst`` is the mean accuracy of the worst tenth of the clients.",
    (
        ColumnInfo(
            "val_METRIC",
            "the global model on the validation examples of all clients together.",
            when="with ``evaluation.validation``",
        ),
        ColumnInfo(
            "MODEL_METRIC",
            "each client's MODEL on the client's own test examples, as the mean over clients weighted "
            "by their numbers of these examples, or of tokens if some labels are -100.",
            when="with ``evaluation.test``",
        ),
        ColumnInfo(
            "val_MODEL_METRIC",
            "as ``MODEL_METRIC``, on each client's validation examples. ``val_server_METRIC`` is "
            "left out if own or tuned models are measured.",
            when="with ``evaluation.test`` and ``validation``",
        ),
        ColumnInfo(
            "unseen_METRIC",
            "the global model on all examples of the clients that never train, as the mean over "
            "these clients weighted by their examples or tokens.",
            when="with ``evaluation.unseen``",
        ),
        ColumnInfo("CLIENTS_mean", "mean over the clients, each with the same weight.", when=_SPREAD),
        ColumnInfo("CLIENTS_std", "standard deviation over the clients.", when=_SPREAD),
        ColumnInfo("CLIENTS_median", "median over the clients.", when=_SPREAD),
        ColumnInfo("CLIENTS_worst", "mean over the worst tenth of the clients.", when=_SPREAD),
        ColumnInfo("CLIENTS_best", "mean over the best tenth of the clients.", when=_SPREAD),
        ColumnInfo(
            "CLIENTS_min", "value of the worst client.", when=f"{_SPREAD}, if larger values are better"
        ),
        ColumnInfo(
            "CLIENTS_max", "value of the worst client.", when=f"{_SPREAD}, if smaller values are better"
        ),
    ),
)

_OF_THE_ROUND = "Unless it is a total so far, a value is that of the row's own round alone."
_SEARCH = "with the optimiser ``Armijo``"
_TRAINING = ColumnGroup(
    RESULT_METRICS,
    "Local training and rules",
    f"{_OF_THE_ROUND} A mean over the cohort weights each client by its number of examples or tokens.",
    (
        ColumnInfo(
            "train_loss",
            "mean over the cohort of each client's mean loss on the batches of its local steps, without "
            "a rule's terms. With ``Local.train``, the loss that it returns; its other numbers also get a name that "
            "begins with ``train_``.",
            when="if clients take local steps",
            label="train loss",
            better="min",
        ),
        ColumnInfo(
            "local_steps",
            "steps that a client took, or backward passes of its training function, as the mean over the cohort.",
            unit="steps",
            when="with a torch optimiser or ``Local.train``",
        ),
        ColumnInfo(
            "local_examples",
            "examples in these batches, as the mean over the cohort.",
            unit="examples",
            when="with ``Local.train``",
        ),
        ColumnInfo(
            "step",
            "learning rate that a client found for its last local step, as the mean over the cohort.",
            when=f"{_SEARCH} or ``PolyakStep``",
        ),
        ColumnInfo(
            "evaluations",
            "losses that a client's line searches computed in the round, as the mean over the cohort.",
            when=_SEARCH,
            better="min",
        ),
        ColumnInfo(
            "server_lr",
            "the server's extrapolated learning rate η, at least 1.",
            when="with the rule ``FedExP``",
        ),
        ColumnInfo(
            "update_norm",
            "L2 norm of a client's update as the server received it, as the mean over the cohort.",
            when="with the rule ``FedExP``",
        ),
        ColumnInfo(
            "period", "current period of global averaging.", unit="rounds", when="with the rule ``GossipAGA``"
        ),
        ColumnInfo(
            "leader",
            "number of the client whose model has the smallest loss.",
            when="with the rule ``Leader``",
        ),
        ColumnInfo(
            "leader_loss",
            "that client's loss, as ``Leader.score`` defines it.",
            when="with the rule ``Leader``",
        ),
        ColumnInfo(
            "vote_margin",
            "magnitude of the clients' mean vote, as the mean over coordinates: 1 if all clients agree.",
            when="with the rule ``MajorityVote``",
        ),
        ColumnInfo(
            "clusters",
            "models of clusters that clients trained in the round.",
            when="with ``IFCA`` or ``CFL``",
        ),
        ColumnInfo("max_update_norm", "the norm of the longest update of a client.", when="with ``CFL``"),
        ColumnInfo(
            "mean_update_norm",
            "the norm of the mean update in the cluster that has the longest.",
            when="with ``CFL``",
        ),
        ColumnInfo(
            "lost_clients",
            "clients whose training diverged. The run goes on, and means over the cohort leave them out.",
            unit="clients",
            when="with ``Robust``, ``MajorityVote`` or ``GaussianMechanism``, in rounds with such clients",
        ),
    ),
)

_MESSAGES = ColumnGroup(
    RESULT_METRICS,
    "Messages and privacy",
    _OF_THE_ROUND,
    (
        ColumnInfo(
            "message_bits",
            "length of one client's messages in this round, after compression, as the mean over the cohort. With ten "
            "clients in a round, ``bits_up`` grows by about ten times as much.",
            unit="bits",
            when="if an ``uplink`` or the rule's own compressor changes the messages",
            better="min",
        ),
        ColumnInfo(
            "clipped",
            "share of the cohort, weighted by examples, whose row's L2 norm was above the limit.",
            unit="fraction",
            when="with ``Clip``, ``AdaptiveClip`` or ``GaussianMechanism``",
        ),
        ColumnInfo(
            "clip_norm", "the limit S on the L2 norm of a row in this round.", when="with ``AdaptiveClip``"
        ),
        ColumnInfo(
            "example_epsilon",
            "example-level privacy loss ε so far, at the δ of ``DPSGD``, for the client that lost most; "
            "NaN once the guarantee does not hold.",
            when="with ``Local.privacy``, if it adds noise",
            better="min",
        ),
        ColumnInfo(
            "example_noise_multiplier",
            "the noise multiplier σ of ``DPSGD``, as given or as found for its budget.",
            when="with ``Local.privacy``, if it adds noise",
        ),
        ColumnInfo(
            "epsilon",
            "privacy loss ε spent so far at the mechanism's δ, for the client that lost most; "
            "NaN once the guarantee does not hold.",
            when="with ``GaussianMechanism``, if the package dp-accounting is installed",
            better="min",
        ),
        ColumnInfo(
            "noise_multiplier",
            "the noise z that keeps the planned rounds within the budget, in units of S.",
            when="with ``GaussianMechanism(epsilon=...)``",
        ),
    ),
)

_MAY_FAIL = "``Devices.availability`` or ``dropout``"
_TIME = ColumnGroup(
    RESULT_METRICS,
    "Simulated time",
    _OF_THE_ROUND,
    (
        ColumnInfo(
            "computing",
            "share of the simulated time so far that clients spent computing, from 0 to 1.",
            unit="fraction",
            when="with ``devices``, if the rule waits for its cohort",
            label="share of time computing",
            better="max",
        ),
        ColumnInfo(
            "idle",
            "share of the round's time in which its counted clients neither computed nor sent or received.",
            unit="fraction",
            when="with ``devices`` and a synchronous rule",
        ),
        ColumnInfo(
            "clock_spread",
            "time between the first and the last client to finish the round.",
            unit="s",
            when="with ``devices`` and a synchronous rule that requires all clients in every round, such as ``Gossip``",
        ),
        ColumnInfo(
            "late",
            "clients that were selected, but failed or had not answered when the round ended.",
            unit="clients",
            when=f"with a synchronous rule and ``waiting``, {_MAY_FAIL}",
        ),
        ColumnInfo(
            "ring_size",
            "clients that took all steps of the round, and whose updates count.",
            unit="clients",
            when="with ``devices.collectives`` and devices that fail or leave",
        ),
        ColumnInfo(
            "joined",
            "clients that fetched the state of a peer when the round began.",
            unit="clients",
            when="with ``devices.collectives`` and devices that fail or leave",
        ),
        ColumnInfo(
            "skipped_bits",
            "the part of ``bits_up`` so far that was sent in vain, in rounds that were skipped because too few "
            "clients answered.",
            unit="bits",
            when="after a skipped round in which some client answered",
        ),
        ColumnInfo(
            "reads_validation",
            "1, since the rule has used the validation examples, whose metrics are then optimistic.",
            when="in a round in which a client function reads them",
        ),
        ColumnInfo(
            "staleness",
            "updates of the global model between a client's start and its arrival, as the plain mean "
            "over the round's arrivals.",
            unit="rounds",
            when="with an asynchronous rule",
        ),
        ColumnInfo(
            "staleness_max",
            "the largest staleness among these arrivals.",
            unit="rounds",
            when="with an asynchronous rule",
        ),
        ColumnInfo(
            "lost",
            "tasks that failed while the server waited for the round's arrivals.",
            unit="tasks",
            when=f"with an asynchronous rule and {_MAY_FAIL}",
        ),
    ),
)

_CONSENSUS, _DEVIATION, _VARIANCE, _NOISE = (
    f"with the probe ``{name}``"
    for name in ("Consensus", "GradientDeviation", "GradientVariance", "NoiseScale")
)
_PROBES = ColumnGroup(
    RESULT_METRICS,
    "Probes",
    "Means are over the round's cohort, each client with the same weight. A quotient is left out where its "
    "divisor is 0.",
    (
        ColumnInfo(
            "consensus",
            "mean squared distance of the clients' own models from their mean, after the round.",
            when=_CONSENSUS,
            label="consensus distance",
            better="min",
        ),
        ColumnInfo(
            "consensus_relative",
            "``consensus`` divided by the squared norm of the mean model.",
            when=_CONSENSUS,
            better="min",
        ),
        ColumnInfo(
            "drift",
            "mean squared distance of the clients' models from their mean, right before averaging.",
            when=f"{_DEVIATION} or ``Drift``",
            label="model drift",
            better="min",
        ),
        ColumnInfo(
            "deviation",
            "mean distance between a client's full gradient at its own trained model and at the mean model.",
            when=_DEVIATION,
            label="gradient deviation",
            better="min",
        ),
        ColumnInfo("deviation_squared", "mean square of that distance.", when=_DEVIATION, better="min"),
        ColumnInfo(
            "deviation_relative",
            "``deviation`` divided by the mean norm of the clients' gradients at the mean model.",
            when=_DEVIATION,
            better="min",
        ),
        ColumnInfo(
            "deviation_loss",
            "mean of the clients' training losses at the mean model.",
            when=_DEVIATION,
            label="train loss at the mean model",
        ),
        ColumnInfo(
            "lipschitz",
            "mean of a client's gradient deviation divided by its model's distance from the mean model.",
            when=_DEVIATION,
            better="min",
        ),
        ColumnInfo(
            "gradient_variance",
            "mean squared distance of the clients' full gradients from their mean, at the "
            "global model before the round.",
            when=_VARIANCE,
            better="min",
        ),
        ColumnInfo(
            "gradient_variance_relative",
            "``gradient_variance`` divided by the squared norm of the mean gradient.",
            when=_VARIANCE,
            better="min",
        ),
        ColumnInfo("gradient_cosine", "mean cosine between the gradients of two clients.", when=_VARIANCE),
        ColumnInfo(
            "gradient_noise",
            "variance of one example's gradient within its client, summed over the parameters, at the global model "
            "after the round. Clients are weighted by their examples.",
            when=_NOISE,
        ),
        ColumnInfo(
            "gradient_square",
            "unbiased estimate of the squared norm of the cohort's gradient there. It may be negative.",
            when=_NOISE,
        ),
        ColumnInfo(
            "noise_scale",
            "``gradient_noise`` divided by ``gradient_square``, where that is positive.",
            unit="examples",
            when=_NOISE,
            label="gradient noise scale, examples",
        ),
        ColumnInfo(
            "noise_scale_tokens",
            "``noise_scale`` times the length of an example's targets.",
            unit="tokens",
            when=f"{_NOISE}, {_TOKENS}",
            label="gradient noise scale, tokens",
        ),
    ),
)

_CLIENTS = ColumnGroup(
    "result.clients",
    "Results by client",
    "A row for each client and each round in which clients were measured. The table is empty without "
    "``evaluation.test`` or ``unseen``.",
    (
        ColumnInfo("round", "the round after which the client was measured."),
        ColumnInfo("client", "the client's number, from 0. Clients that never train come last."),
        ColumnInfo("unseen", "whether the client is one of those that never train."),
        ColumnInfo(
            "name",
            "the client's name in the data, such as a speaker's.",
            when="if the data name their clients",
        ),
        ColumnInfo(
            "examples",
            "the client's training examples; all its examples if it never trains.",
            unit="examples",
        ),
        ColumnInfo("kind", "the number of its network.", when="with the models ``Widths`` and ``ByClient``"),
        ColumnInfo(
            "label_skew",
            "total variation distance between the client's labels and all training labels: 0 if they "
            "have the same distribution, at most 1.",
            when="if each example has one class",
        ),
        ColumnInfo(
            "MODEL_METRIC",
            "the MODEL (not ``client``) on the client's test examples. A client that never trains has "
            "``server_METRIC`` only, on all its examples.",
        ),
        ColumnInfo(
            "val_MODEL_METRIC",
            "the same on its validation examples.",
            when="with ``evaluation.test`` and ``validation``",
        ),
    ),
)

_UPDATES = "unless clients keep their own models, as in gossip"
_COHORT = ColumnGroup(
    "result.cohort()",
    "The clients of a round",
    "A row for each client that was selected in a round, from a run with ``record: clients``. Clients "
    "that were not counted have no losses, ``update_norm`` or ``cosine``.",
    (
        ColumnInfo(
            "round", "the round. Round 1 is the first: it leads to the model and the metrics of round 1."
        ),
        ColumnInfo("client", "the client's number, from 0."),
        ColumnInfo("examples", "its training examples.", unit="examples"),
        ColumnInfo("hostile", "whether an attack in the ``uplink`` has selected it."),
        ColumnInfo("train_loss", "its mean loss on the batches of its local steps."),
        ColumnInfo(
            "update_norm",
            "L2 norm of its update as the server received it, after attacks, clipping and compression.",
            when=_UPDATES,
        ),
        ColumnInfo(
            "cosine",
            "cosine between that update and the round's change of the model that clients are sent. A rule "
            "such as ``FedExP`` evaluates another model. NaN if either is zero, or if the round's updates take more "
            "than 4.3 GB together. Under ``GradAlign`` and ``MajorityVote`` the sign is reversed, because the model "
            "moves against the gradients that clients send.",
            when=_UPDATES,
        ),
        ColumnInfo(
            "loss_before",
            "loss of the global model before the round on the client's training examples, in "
            "evaluation mode and with the layers that the client keeps.",
        ),
        ColumnInfo("loss_after", "the same for the global model after the round."),
        ColumnInfo("bits_up", "bits that it sent in this round.", unit="bits"),
        ColumnInfo(
            "sim_seconds",
            "simulated time until it was done or lost, from the start of the round or, with an "
            "asynchronous rule, of its task.",
            unit="s",
            when="with ``devices`` or an asynchronous rule",
        ),
        ColumnInfo(
            "late",
            "whether it failed or had not answered when the round ended. A client that answered in time is not "
            "late, even if the round was skipped.",
            when="with ``devices`` and a synchronous rule",
        ),
        ColumnInfo(
            "staleness",
            "updates of the global model between its start and its arrival.",
            unit="rounds",
            when="with an asynchronous rule",
        ),
    ),
)

_OF_ONE_RUN = tuple(
    ColumnInfo(
        f"run_{name}",
        f"the ``{name}`` of each run alone. No ε covers the choice among runs or rounds, so none is stated.",
        when="if runs are private, and values or rounds are chosen",
        label=f"{name.replace('_', ' ')} of one run",
        better="min",
    )
    for name in ("epsilon", "example_epsilon")
)
_STUDY = ColumnGroup(
    "study.table()",
    "Studies",
    "A row for each variant, with its label as the index. ``result.table()`` has the same form, for one run.",
    (
        ColumnInfo("runs", "runs of the variant, one for each seed.", unit="runs"),
        ColumnInfo(
            "diverged",
            "those that diverged. If there is one, all means but those of totals are NaN.",
            unit="runs",
        ),
        ColumnInfo(
            "COLUMN",
            "mean over the seeds of its final value: ``loss``, ``accuracy``, also with ``client_`` where clients use "
            "their own models, the metric that the study tunes by, its ``columns``, the ε of untuned private runs, "
            "``tokens_seen``, ``bits_up``, ``sim_seconds``, ``seconds`` and, with stop rules, a ``target`` or "
            "``at: best``, ``round``. With a ``target``, ``client_updates`` replaces ``seconds``; all totals and ε "
            "then count until a run first reaches it, and are NaN if a seed never does.",
        ),
        ColumnInfo(
            "COLUMN_sd",
            "sample standard deviation over the seeds; NaN for one seed.",
            when="except for ``seconds``",
        ),
        *_OF_ONE_RUN,
        ColumnInfo("reached", "runs that reached the target.", unit="runs", when="with a ``target``"),
        ColumnInfo(
            "FIELD", "the value that tuning chose; NaN if the variant has not tuned it.", when="with ``tune``"
        ),
        ColumnInfo("trials", "configurations that the variant has tried.", when="with ``tune``"),
        ColumnInfo(
            "edge",
            "the hyper-parameters whose chosen value is the smallest or largest that was tried.",
            when="with ``tune``",
        ),
        ColumnInfo("settled", "whether its search has little left to gain.", when="with ``tune``"),
    ),
)

_TRIAL = ColumnInfo(
    "trial", "number of the configuration: one value for each hyper-parameter that the sweep varies."
)
_FIELD = ColumnInfo("FIELD", "its value in this configuration.")
_SEED = ColumnInfo("seed", "seed of the run.")
_WALL = ColumnInfo(
    "wall_seconds",
    "wall time of the row's runs. Runs that trained together share their time.",
    unit="s",
    better="min",
)
_SWEEP = ColumnGroup(
    "sweep.table()",
    "Sweeps by configuration",
    "A row for each configuration, the best first.",
    (
        _TRIAL,
        _FIELD,
        ColumnInfo(
            "COLUMN",
            "the sweep's ``metric``, taken as its ``at`` says, as the mean over the seeds. NaN if a seed "
            "diverged, failed or has no such value. If it measures the clients' models, the same metric of the "
            "global model follows. The sweep's ``columns`` and a private run's ε are taken at the same round.",
        ),
        ColumnInfo("COLUMN_sd", "sample standard deviation over the seeds; NaN for one seed."),
        *_OF_ONE_RUN,
        ColumnInfo("runs", "runs that have ended, one for each seed.", unit="runs"),
        ColumnInfo("stopped", "those that the scheduler stopped early.", unit="runs"),
        ColumnInfo("diverged", "those that diverged.", unit="runs"),
        ColumnInfo("failed", "those that raised an error.", unit="runs"),
        ColumnInfo(
            "missed",
            "those that never reached the target. The mean is that of the others.",
            unit="runs",
            when="if ``at`` is a target",
        ),
        ColumnInfo(
            "value_round",
            "the round in which the first seed's value was measured. The best experiment ends there.",
            unit="rounds",
            when="if ``at`` is best or a budget",
        ),
        ColumnInfo("rounds_done", "rounds of the configuration's shortest run.", unit="rounds"),
        _WALL,
        ColumnInfo("tied", "whether the configuration shares the best mean with another."),
        ColumnInfo(
            "edge",
            "in the first row, the hyper-parameters whose best value is the smallest or the largest that was tried.",
        ),
        ColumnInfo("variant", "label of the variant.", when="in a sweep with variants"),
        ColumnInfo(
            "trials", "configurations that the variant has tried.", when="in the table of ``winners``"
        ),
    ),
)
_TRIALS = ColumnGroup(
    "sweep.trials()",
    "Sweeps by run",
    "A row for each run: a configuration with one seed.",
    (
        _TRIAL,
        _SEED,
        _FIELD,
        ColumnInfo("status", '"finished", "diverged", "stopped" by the scheduler, or "failed".'),
        ColumnInfo("rounds_done", "rounds that the run completed.", unit="rounds"),
        ColumnInfo(
            "reason", "the stop rule that ended the run, in words.", when="if the experiment has stop rules"
        ),
        ColumnInfo("value", "the sweep's ``metric``, taken as its ``at`` says."),
        ColumnInfo(
            "value_round",
            "the round in which it was measured.",
            unit="rounds",
            when="if ``at`` is best or a budget",
        ),
        ColumnInfo("COLUMN", "its value at the run's last evaluation."),
        *_OF_ONE_RUN,
        _WALL,
        ColumnInfo("error", "the traceback of a run that failed."),
    ),
)
_CURVES = ColumnGroup(
    "sweep.curves()",
    "Curves of a sweep",
    "The metrics of all runs, one below the other.",
    (
        _TRIAL,
        _SEED,
        ColumnInfo("COLUMN", "as in the run's metrics."),
        *_OF_ONE_RUN,
    ),
)

_REGIMES = ColumnGroup(
    "regimes.table()",
    "Regimes",
    "A row for each variant and each value of the axis, with what the best settings needed to reach the target, or "
    "spent of the budget, as the mean over the seeds. Numbers are NaN if none had a result with every seed.",
    (
        ColumnInfo("variant", "label of the variant."),
        ColumnInfo("AXIS", "the value of the axis."),
        ColumnInfo(
            "lr",
            "the best learning rate: the first that is tuned. On a grid, the server's if clients only send a gradient.",
        ),
        ColumnInfo(
            "FIELD",
            "the best value of a tuned hyper-parameter, or that of the axis.",
            when="unless the search is on a grid",
        ),
        ColumnInfo("COLUMN", "the metric.", when="without a target"),
        ColumnInfo("COLUMN_sd", "its sample standard deviation over the seeds.", when="without a target"),
        ColumnInfo("iterations", "local steps of one client; NaN without ``local.steps``.", unit="steps"),
        ColumnInfo("iterations_sd", "their sample standard deviation over the seeds.", unit="steps"),
        ColumnInfo("rounds", "communication rounds.", unit="rounds"),
        ColumnInfo("rounds_sd", "their sample standard deviation over the seeds.", unit="rounds"),
        ColumnInfo("examples", "examples that all clients together processed.", unit="examples"),
        ColumnInfo("tokens", "tokens in these examples.", unit="tokens", when=_TOKENS),
        ColumnInfo(
            "batch_tokens", "tokens in one step of all clients of a round.", unit="tokens", when=_TOKENS
        ),
        ColumnInfo("bits_up", "bits that all clients together sent.", unit="bits"),
        *_OF_ONE_RUN,
        ColumnInfo("sim_seconds", "simulated time.", unit="s", when="with ``devices``"),
        ColumnInfo(
            "sim_seconds_sd",
            "its sample standard deviation over the seeds.",
            unit="s",
            when="with ``devices``",
        ),
    ),
)

GROUPS = (
    *(TOTALS, OF_MODELS, _TRAINING, _MESSAGES, _TIME, _PROBES, _HELD_OUT, _FURTHER, _KINDS),
    *(_CLIENTS, _COHORT, _STUDY, _SWEEP, _TRIALS, _CURVES, _REGIMES),
)
METRICS = {
    column.name: column for group in GROUPS if group.table == RESULT_METRICS for column in group.columns
}
"""The columns of a run's metrics by name."""
KNOWN = METRICS | {column.name: column for column in (_WALL, *_OF_ONE_RUN)}
"""The columns that figures and printed tables show with a label and a unit."""

PLACEHOLDERS = {
    "K": "the number ``TopKAccuracy.k``, as in ``top5_accuracy``.",
    "G": "a position in ``Widths.rates`` or ``ByClient.models``, from 0.",
    "RATE": "bits per second, as in ``sim_seconds_at_10Mbit`` and ``sim_seconds_at_2.5Gbit``.",
    "METRIC": "``loss``, ``accuracy``, the column of a metric in ``evaluation.metrics``, or a number that "
    "``evaluation.function`` returns.",
    "MODEL": "``server`` for the global model; ``own`` for the model or layers that a client keeps; ``tuned`` for "
    "the global model after the client's local training; ``client`` for the last of these three that is measured, "
    "so that rules with and without personal models can be compared. ``evaluation.models`` chooses among them.",
    "SET": "the ``name`` of a ``TestSet``.",
    "CLIENTS": "``MODEL_METRIC``, ``val_client_METRIC`` or ``unseen_METRIC``.",
    "COLUMN": "a column of ``result.metrics``.",
    "FIELD": "the dotted path of a hyper-parameter that the sweep varies, such as ``local.optimizer.lr``.",
    "AXIS": "what ``along`` names, such as ``batch_size`` or ``cohort``.",
}
"""The meaning of upper-case words in the names of columns."""


def column_name_placeholders(name: str) -> list[str]:
    """Return the placeholders in a column's name, and those that explain them."""
    words = re.findall("[A-Z]+", name)
    return [*words, "MODEL", "METRIC"] if "CLIENTS" in words else words


@functools.cache
def _column_name_regex(name: str, sets: tuple[str, ...] = ()) -> str:
    """A regular expression for the built-in columns that a name stands for, with test sets of these names."""
    choices = {
        "K": [r"\d+"],
        "G": [r"\d+"],
        "RATE": [r"\d[\d.e+-]*\w?bit"],
        "METRIC": [column.name for column in OF_MODELS.columns],
        "MODEL": ["server", "own", "tuned", "client"],
        "CLIENTS": ["MODEL_METRIC", "val_client_METRIC", "unseen_METRIC"],
        "SET": ["(?!)"],
        "COLUMN": [*METRICS, *(column.name for column in _OF_ONE_RUN)],
        "FIELD": [r"\w+\.[\w.]+"],
        "AXIS": ["batch_size", "clients", "local_steps", "cohort"],
    }
    either = lambda word: sets if word == "SET" and sets else map(_column_name_regex, choices[word])
    return re.sub("[A-Z]+", lambda word: f"(?:{'|'.join(either(word[0]))})", name)


def find_column_info(name: str) -> ColumnInfo | None:
    """Return the entry of ``KNOWN`` for a column; None if there is none."""
    name = SUCCESS if re.fullmatch(rf"{SUCCESS}_\d+", name) else name
    return KNOWN.get(AT_RATE if re.fullmatch(_column_name_regex(AT_RATE), name) else name)


def may_be_probe_column(name: str) -> bool:
    """Return whether a column is that of a built-in probe, or unknown and so perhaps that of a user's probe."""
    groups = [group for group, _ in column_descriptions(name) if group.table == RESULT_METRICS]
    return not groups or _PROBES in groups


def column_descriptions(name: str, sets: tuple[str, ...] = ()) -> list[tuple[ColumnGroup, ColumnInfo]]:
    """Return the descriptions of a column, one for each table that may have it; [] if raysim has no such column.

    Args:
        name: the column.
        sets: names of the experiment's further test sets.
    """
    found = [
        (group, column)
        for group in GROUPS
        for column in group.columns
        if re.fullmatch(_column_name_regex(column.name, sets), name)
    ]
    # A table's own description of bits_up says more than that of any COLUMN.
    named = [group for group, column in found if column.name == name]
    return [(group, column) for group, column in found if column.name == name or group not in named]
