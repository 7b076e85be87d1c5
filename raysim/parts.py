"""Everything that a component of your own needs: base classes, what their methods receive, and types for their fields.

>>> from raysim.parts import Clients, Rule, Server, local_update
>>> class HalfWay(Rule):
...     def round(self, clients: Clients, server: Server) -> Server:
...         delta_P = clients.mean(local_update, server.x_P)
...         return server.at(server.x_P + 0.5 * delta_P)

Suffixes name the axes of a tensor: C clients, P parameters, B examples of a batch, N all clients of the experiment.
"""

from raysim._clients.broadcast_table import Table
from raysim._clients.client_blocks import Shards
from raysim._clients.client_kinds import Kinds
from raysim._clients.client_state import ClientState
from raysim._clients.cohort import Cohort
from raysim._clients.neural_network.features_and_head import Net
from raysim._clients.neural_network.logits_detection import Scores
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.public_examples import PublicExamples
from raysim._clients.regularisers import Pull, Term, correction, proximal
from raysim._clients.rows.elementwise import ScatteredRows, combine_elementwise
from raysim._clients.rows.neighbour_rows import Neighbours
from raysim._clients.rule_defined_loss import Each, Frozen, RuleLoss, loss
from raysim._clients.user_training.client_context import Client
from raysim._clients.weights_of_gradients import gradient_weights, has_gradient_weights
from raysim._core import streams
from raysim._core.client_kinds import Kind, ModelWithKinds, Width
from raysim._core.common.auto_values import auto
from raysim._core.common.safe_norms import directions, norms
from raysim._core.interfaces import (
    Aggregator,
    Data,
    Dataset,
    Input,
    Loss,
    Model,
    Partition,
    RuleTraits,
    Topology,
)
from raysim._core.local_training_settings import Local
from raysim._core.optimizer_interface import Coefficient, Objective, Optimizer, Rows, Shapes, StepLoss
from raysim._core.plugin import (
    BelowOne,
    ConfigError,
    Count,
    CountOrZero,
    DataError,
    NonNegative,
    Plugin,
    Positive,
    Probability,
    Rate,
    Schedule,
    at_round,
)
from raysim._core.server_state import Deferred, Server
from raysim._core.warning_categories import TrainingWarning
from raysim._exchange.asynchronous_rule import Asynchronous
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.at_server.all_reduce_rounding import Encoded
from raysim._exchange.channel.at_server.server_side_network import ServerModel
from raysim._exchange.channel.at_server.server_training import ServerTrainingContext
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.message_bit_packing import FLOAT, Code, Field
from raysim._exchange.channel.parameter_shapes import NamedShapes
from raysim._exchange.channel.peer_message_compression import compress
from raysim._exchange.channel.sender_state import Hostile, Sender
from raysim._exchange.channel.sparse_mean import OverSenders
from raysim._exchange.channel.transform_base_classes import Attack, Compressor, InBasis, Privacy, Transform
from raysim._exchange.channel.transform_pipeline import Message
from raysim._exchange.channel.transform_server_context import ServerContext
from raysim._exchange.clock.base_classes import (
    NEVER,
    SECOND,
    Availability,
    Distribution,
    Seconds,
    SecondsOrZero,
    Waiting,
)
from raysim._exchange.evaluation.metric_interface import Metric
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.experiment_protocol import Experiment
from raysim._exchange.rule import ClientGroups, Kept, Rule, local_update
from raysim.data.augmentations.augmentation import Augmentation, Levels
from raysim.data.tokenizers.tokenizer import Tokenizer, Vocabulary, plain
from raysim.loggers.logger import Logger, LoggerRun, RunInfo
from raysim.selection.pool import Pool
from raysim.selection.selection import Selection

__all__ = [  # noqa: RUF022 (grouped by purpose)
    # the kinds of parts, and their common bases
    "Aggregator",
    "Asynchronous",
    "Attack",
    "Augmentation",
    "Availability",
    "Compressor",
    "Data",
    "Distribution",
    "InBasis",
    "Logger",
    "Loss",
    "Metric",
    "Model",
    "ModelWithKinds",
    "Objective",
    "Optimizer",
    "Partition",
    "Plugin",
    "Privacy",
    "Probe",
    "Kept",
    "Rule",
    "Schedule",
    "Selection",
    "Tokenizer",
    "Topology",
    "Transform",
    "Waiting",
    # rules and probes
    "Arrivals",
    "Batch",
    "ClientState",
    "Client",
    "Clients",
    "Cohort",
    "Encoded",
    "Each",
    "Experiment",
    "Frozen",
    "Kind",
    "Kinds",
    "Width",
    "Local",
    "Message",
    "Neighbours",
    "Net",
    "Pull",
    "RuleLoss",
    "RuleTraits",
    "PublicExamples",
    "ScatteredRows",
    "Server",
    "ServerModel",
    "Deferred",
    "Table",
    "Term",
    "compress",
    "correction",
    "gradient_weights",
    "has_gradient_weights",
    "local_update",
    "loss",
    "proximal",
    # rules that look into the network, or train at the server
    "Scores",
    "ServerTrainingContext",
    # rules that compress their own messages, or have groups of clients
    "FLOAT",
    "NamedShapes",
    "ClientGroups",
    # selections
    "Pool",
    # optimisers
    "Coefficient",
    "Rows",
    "Shapes",
    "StepLoss",
    # attacks, privacy and compressors
    "Code",
    "Field",
    "OverSenders",
    "Sender",
    "ServerContext",
    "Shards",
    # data
    "Dataset",
    "Input",
    "Levels",
    "Vocabulary",
    "plain",
    # simulated time
    "NEVER",
    "SECOND",
    # loggers
    "LoggerRun",
    "RunInfo",
    # types of fields, which are checked when a part is built
    "BelowOne",
    "Count",
    "CountOrZero",
    "Hostile",
    "NonNegative",
    "Positive",
    "auto",
    "Probability",
    "Rate",
    "Seconds",
    "SecondsOrZero",
    # errors and warnings
    "ConfigError",
    "DataError",
    "TrainingWarning",
    # random numbers and arithmetic
    "at_round",
    "combine_elementwise",
    "directions",
    "norms",
    "streams",
]
