"""Everything that a component of your own needs: base classes, what their methods receive, and types for their fields.

>>> from raysim.parts import Clients, Rule, Server, local_update
>>> class HalfWay(Rule):
...     def round(self, clients: Clients, server: Server) -> Server:
...         delta_P = clients.mean(local_update, server.x_P)
...         return server.at(server.x_P + 0.5 * delta_P)

Suffixes name the axes of a tensor: C clients, P parameters, B examples of a batch, N all clients of the experiment.
"""

from raysim.channel.arrivals import Arrivals
from raysim.channel.at_server.ring_sums import Encoded
from raysim.channel.at_server.server_model import ServerModel
from raysim.channel.between_clients import compress
from raysim.channel.channel import Message
from raysim.channel.clients import Clients
from raysim.channel.encoding import Code, Field
from raysim.channel.over_senders import OverSenders
from raysim.channel.sender import Hostile, Sender
from raysim.channel.server_context import ServerContext
from raysim.channel.transforms import Attack, Compressor, Privacy, Transform
from raysim.clock.kinds import NEVER, SECOND, Availability, Distribution, Seconds, Waiting
from raysim.core import streams
from raysim.core.common.norms import directions, norms
from raysim.core.interfaces import (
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
from raysim.core.kinds import Kind, ModelWithKinds, Width
from raysim.core.local import Local
from raysim.core.named import ClientNames
from raysim.core.optimizer import (
    Accumulation,
    Coefficient,
    Objective,
    Optimizer,
    Rows,
    Scaled,
    Shapes,
    StepLoss,
    Velocity,
)
from raysim.core.plugin import (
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
from raysim.core.server import Deferred, Server, ServerState
from raysim.data.augmentations.augmentation import Augmentation, Levels
from raysim.data.tokenizers.tokenizer import Tokenizer, Vocabulary, plain
from raysim.engine.client_state import ClientState
from raysim.engine.cohort import Cohort
from raysim.engine.kinds import Kinds
from raysim.engine.own.client import Client
from raysim.engine.public_examples import PublicExamples
from raysim.engine.round_plan import Shards
from raysim.engine.rows.neighbours import Neighbours
from raysim.engine.rule_loss import Each, Frozen, RuleLoss, loss
from raysim.engine.table import Table
from raysim.engine.terms import Pull, Term, correction, proximal
from raysim.evaluation.metric import Metric
from raysim.evaluation.probe import Probe
from raysim.loggers.logger import Logger, LoggerRun, RunInfo
from raysim.network.batch import Batch
from raysim.network.view import Net
from raysim.rule import Kept, Rule
from raysim.rules.asynchronous import Asynchronous
from raysim.rules.averaging import local_update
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
    "ClientNames",
    "Clients",
    "Cohort",
    "Encoded",
    "Each",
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
    "Server",
    "ServerModel",
    "ServerState",
    "Deferred",
    "Table",
    "Term",
    "compress",
    "correction",
    "local_update",
    "loss",
    "proximal",
    # selections
    "Pool",
    # optimisers
    "Accumulation",
    "Coefficient",
    "Rows",
    "Scaled",
    "Shapes",
    "StepLoss",
    "Velocity",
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
    "Probability",
    "Rate",
    "Seconds",
    # errors
    "ConfigError",
    "DataError",
    # random numbers and arithmetic
    "at_round",
    "directions",
    "norms",
    "streams",
]
