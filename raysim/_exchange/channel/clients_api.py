"""``Clients``: the object through which an aggregation rule communicates with this round's cohort.

All data between clients and server passes through exchanges, which count the bits. Each client uploads its row, at
32 bits a number or as the uplink compresses it, and downloads the shared values that are messages:

- Tensors and arrays with dimensions are messages of 32 bits a number, also inside tuples, lists and dictionaries. The
  same tensor counts once a round, unless it has changed.
- Python's and numpy's numbers and tensors without dimensions are not, since all clients know a rule's settings and
  schedules. Send a number that the server computes as a tensor [1].
- ``Message(value, bits)`` gives its own length: 0 for an array that all clients know.

With ``Devices.collectives`` there is no server. Each client computes the server's step itself, so shared values are
free, and the bits are those that pass the ring (see ``_exchange/clock/ring_collective_times.py``).
"""

from __future__ import annotations

import functools
import itertools
import math
import warnings
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from scipy.sparse import csr_array
from torch import Size, Tensor, nn

from raysim._clients.broadcast_table import Table
from raysim._clients.client_blocks import RoundPlan
from raysim._clients.client_kinds import Kinds
from raysim._clients.cohort import Cohort
from raysim._clients.hardware.gpu_or_cpu_choice import training_flops
from raysim._clients.neural_network.features_and_head import head_names
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.public_examples import PublicExamples, public_examples
from raysim._clients.row_layout import Layout
from raysim._clients.rows.gossip_mixing import Mixing
from raysim._clients.rows.neighbour_rows import SentRows
from raysim._clients.rows.personal_layers import PersonalLayers
from raysim._clients.user_training.client_modules import ClientModuleFactory
from raysim._clients.user_training.evaluation_model_copy import isolated_eval_module
from raysim._clients.work_counts import EXAMPLES, STEPS, WEIGHT_FACTOR, Work
from raysim._core import streams
from raysim._core.interfaces import Aggregator, Dataset
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Deferred, Server, ServerState
from raysim._core.traits import get_component_trait
from raysim._core.user_training_components import UNKNOWN_STEP_SIZE
from raysim._core.warning_categories import GpuMemoryWarning, ResultWarning, UnusedFieldWarning
from raysim._exchange.channel.at_server.all_reduce_rounding import Encoded, quantise_sums_in_place
from raysim._exchange.channel.at_server.batch_norm_averaging import ServerRunningStatistics
from raysim._exchange.channel.at_server.downlink import Downlink, KindDownlink
from raysim._exchange.channel.at_server.enclosed_tensors import enclosed_tensors
from raysim._exchange.channel.at_server.means_kept_on_workers import WorkerHeldSums
from raysim._exchange.channel.at_server.message_names import MessageNames
from raysim._exchange.channel.at_server.server_side_network import ServerModel
from raysim._exchange.channel.at_server.server_training import (
    NO_ROOM,
    ServerRoundProgress,
    ServerTrainingContext,
)
from raysim._exchange.channel.at_server.split_exchange_by_network import has_model_width
from raysim._exchange.channel.at_server.uplink import Uplink
from raysim._exchange.channel.at_server.written_tensors import WrittenTensors, leave_out_unchanged
from raysim._exchange.channel.client_uplink import honest_rows
from raysim._exchange.channel.hierarchical import Groups
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.channel.message_recorder import COMPARED, compare_with_step
from raysim._exchange.channel.parameter_shapes import NamedShapes
from raysim._exchange.channel.requests_and_replies import (
    ROWS_LIMIT,
    Exchange,
    Partial,
    Reduce,
    WorkerGroup,
    accepts_client_weights,
    require_rows_fit_memory,
    run_uncounted_exchange,
)
from raysim._exchange.channel.round_ledger import RoundLedger, bits_sent_per_client
from raysim._exchange.channel.sparse_mean import OverSenders
from raysim._exchange.channel.transform_base_classes import Compressor, Privacy, for_sums
from raysim._exchange.channel.transform_pipeline import Channel
from raysim._exchange.channel.uncounted_cost_warnings import extract_work_for_clock
from raysim._exchange.channel.update_sum_fast_path import only_returns_cohort_update
from raysim._exchange.clock.ring_collective_times import (
    CollectiveCost,
    ring_all_gather_cost,
    ring_all_reduce_cost,
)
from raysim._exchange.clock.round_clock import RoundClock

NO_COSINES = (
    "The record of each round has no cosines: all updates of a round would have to stay in memory until it "
    f"ends, and here they take more than {ROWS_LIMIT / 1e9:.1f} GB. Use a smaller cohort to record them."
)


class Clients(RoundLedger):
    """This round's cohort, as a rule's ``round`` receives it.

    Args:
        worker_group: the workers.
        plan: cohort, blocks and weights (number of examples).
        P: number of parameters, to refuse in advance rows that would not fit in memory.
        total: number of clients in the experiment; None if all are in the cohort.
        channel: transforms and compressor of the messages.
        state: the server's state, from which the channel and its transforms continue.
        clock: simulated time; None if the experiment simulates none.
        statistics: the running statistics of the global model, if they are averaged apart from the rule's rows.
        recording: workers keep what each client sends, for ``Simulation.record``.
        late: clients that began but are not counted, and nanoseconds until each was done or lost.

    Attributes:
        total: number of clients in the experiment.
        reports: what clients reported in this round, by name, [C].
        dataset: the experiment's data, from which ``public`` comes.
        initial_models: computes the result of ``initial``.
        held_sums: where ``observed_model`` leaves its mean; None to fetch it at once.
        share_examples: whether all clients draw from the whole training set (``partitions.Shared``).
        model: the initial module, its function and the layout of its rows, from which ``module`` makes copies.
    """

    def __init__(
        self,
        worker_group: WorkerGroup,
        plan: RoundPlan,
        P: int,
        total: int | None = None,
        channel: Channel = Channel(),  # noqa: B008 (it is frozen)
        state: ServerState | None = None,
        clock: RoundClock | None = None,
        statistics: ServerRunningStatistics | None = None,
        recording: bool = False,
        late: tuple[np.ndarray, np.ndarray] | None = None,
    ) -> None:
        super().__init__(plan.weight_C, recording)
        self.worker_group = worker_group
        self.plan = plan
        self._P = P
        self._channel = channel
        self.clock = clock
        self.statistics = statistics
        self.late = late
        self.total = len(plan.ids_C) if total is None else total
        state = ServerState() if state is None else state
        self.held_sums: WorkerHeldSums | None = None
        self.model: tuple[nn.Module, NetworkFunction, Layout] | None = None
        self.dataset: Dataset | None = None
        self.share_examples = False
        self._progress = ServerRoundProgress(channel.seed, plan.round)
        self.initial_models: Callable[[int], Tensor] | None = None
        self._names = MessageNames()
        self._downlink = (KindDownlink if channel.kinds else Downlink)(channel, plan, self.total, state)
        late_C = plan.ids_C[:0] if late is None else late[0]
        self._uplink = Uplink(channel, plan, self.total, state, self, late_C)
        self.given: tuple[Any, dict[str, Any]] | None = (
            None  # the copies of model and state that the rule has
        )
        self.sent_models = False  # noted only for clients of several kinds
        self._written = WrittenTensors()
        self._bits_mixed = 0
        self._exchanges = 0
        self._repeats: Counter[str] = Counter()
        self._on_ring = clock is not None and clock.times.devices.collectives
        self._group_state = dict(state.groups)
        if clock and channel.group_N is not None:
            clock.divide(channel.group_N[plan.ids_C], len(channel.group_sizes_G))

    # ---- an exchange: the server's half ----------------------------------------------------------------------

    def exchange(
        self, exchange: Exchange, compressor: Compressor | None = None, sends: bool = True
    ) -> list[Partial]:
        """Send a request to the cohort, and count what it costs. ``run_block`` is the clients' half.

        Args:
            exchange: the rule's client function and its values, as the server has them.
            compressor: the rule's own compressor, if any.
            sends: whether clients send the rows; if not, the simulator only looks at them.

        Returns:
            A list of one reply, which covers all clients.
        """
        sends = sends and exchange.reduce != "none"
        before = self.received
        request = self.asked(exchange, compressor, sends)  # download the values, announce the transforms
        reply = run_uncounted_exchange(
            self.worker_group, request
        )  # workers run their blocks, and their sums are added
        factor_C = reply.reports.pop(WEIGHT_FACTOR, None)
        if factor_C is not None and exchange.by_examples:  # the weights must sum to 1 again
            total = float(exchange.plan.weight_C @ np.nan_to_num(factor_C, nan=1.0)) or 1.0
            reply.nodes = {node: tuple(part / total for part in parts) for node, parts in reply.nodes.items()}
        if self._channel.kinds:
            self.sent_models |= any(has_model_width(part, self._P) for part in reply.parts)
        if sends and self.model and (extra := self.model[1].facts.state) and extra.written:
            leave_out_unchanged(reply, [self.columns[name] for name in extra.written])
        if self.statistics:
            self.statistics.extract_statistics_changes(reply)
        if exchange.measure or (exchange.reduce != "none" and not sends):
            self.looks.append((exchange.function, exchange.measure))
        if not exchange.measure:
            self._exchanges += 1
            work = self._work_for_clock(reply)
            self._accumulate_step_reports(reply)
            self.count([reply], sends and not self._on_ring)  # reports, work, and bits to the server
            sent: float | np.ndarray | CollectiveCost | None = None
            self._uplink.count(reply, sends)
            if sends and self._on_ring:
                sent = self._count_collective_bits(self._choose_collective(reply, request))
                self._quantise_all_reduce_sums(reply, request)
            elif sends:
                sent = bits_sent_per_client(reply)
            if self.clock:
                self.clock.exchange(
                    self.received - before,
                    work,
                    sent,
                    self._reported_steps_and_examples(reply),
                    exchange.wait,
                )
        return [reply]

    def _work_for_clock(self, reply: Partial) -> Work:
        """Return the computation that the simulated clock should time, and warn of uncounted work."""
        asynchronous = self.plan.tasks.version_C is not None
        return extract_work_for_clock(
            reply, asynchronous or self.clock is not None, asynchronous or self.late is not None
        )

    def _accumulate_step_reports(self, reply: Partial) -> None:
        """Add the local steps of this round's earlier exchanges to the step counts that a reply reports."""
        if reply.work.trained and STEPS in reply.reports and any(work.trained for work in self.works):
            reply.reports[STEPS] = reply.reports[STEPS] + self.reports[STEPS]

    def _choose_collective(self, reply: Partial, exchange: Exchange) -> CollectiveCost:
        """Return the cost of sending a reply without a server: an all-reduce for dense sums, else an all-gather."""
        bits_C = np.broadcast_to(bits_sent_per_client(reply), self.number)
        encoded = self._message_encoding(exchange)
        if self._uplink.shares_factors:  # the first factor is summed, and then the second
            half = ring_all_reduce_cost(float(bits_C.max()) / 2, self.number)
            return CollectiveCost(2 * half.hops, half.bits, 2 * half.sent_C)
        plain = (bits_C == FLOAT * reply.width).all()
        quantised = encoded is not None and encoded.compressor.dense
        if exchange.reduce != "rows" and (plain or quantised):
            return ring_all_reduce_cost(float(bits_C.max()), self.number)
        return ring_all_gather_cost(bits_C, self.ids)

    def _message_encoding(self, exchange: Exchange) -> Encoded | None:
        """Return the encoding of the clients' messages, which is that of the last compressor they pass."""
        channel = self._channel
        for stage in reversed(exchange.uplink):
            if isinstance(stage.transform, Compressor):
                shapes = channel.shapes if channel.protects else channel.trained_shapes
                return Encoded(stage.transform, NamedShapes(shapes, channel.names))
        return exchange.encoded

    def _quantise_all_reduce_sums(self, reply: Partial, exchange: Exchange) -> None:
        """Quantise the sums of an all-reduce in place, to the format in which they travel back."""
        encoded = self._message_encoding(exchange)
        if encoded is None or exchange.reduce == "rows" or not encoded.compressor.dense:
            return
        compressor = for_sums(encoded.compressor)
        if compressor is None:
            return
        encoded_by_rule = encoded is exchange.encoded
        width = sum(shape.numel() for shape in encoded.shapes) if encoded_by_rule else self._P
        sums = [part for part in reply.parts if part.shape[-1] == width]  # others are sent as they are
        key = self.key(f"sum {exchange.number}")
        quantise_sums_in_place(
            sums, Encoded(compressor, encoded.shapes), key, (self.total, self._channel.seed), self.round
        )

    def _count_collective_bits(self, collective: CollectiveCost) -> CollectiveCost:
        """Add the traffic of a collective to the round's counts of bits, and return the collective."""
        bits = round(float(collective.sent_C.sum()))
        self.bits_C += collective.sent_C
        self.bits_up += bits
        self._bits_mixed += bits
        return collective

    def _reported_steps_and_examples(self, reply: Partial) -> tuple[np.ndarray, np.ndarray] | None:
        """Return the steps and examples that a user's training function reported, [C] each.

        Return None if there are no such reports, or if the clients' times were fixed before they trained.
        """
        if self.late is not None or EXAMPLES not in reply.reports:
            return None
        return reply.reports[STEPS], reply.reports[EXAMPLES]

    def asked(self, exchange: Exchange, compressor: Compressor | None, sends: bool) -> Exchange:
        """Return the request that workers run: with the values as clients receive them, and the transforms of rows."""
        counted = not exchange.measure
        sends = sends and counted
        statistics = self.statistics if counted and exchange.group_N is None else None
        named = (counted and self._channel.downlink) or (sends and (self._channel.uplink or compressor))
        name = self._names.of(exchange.function, self._downlink.copies) if named else ""
        shared = self._downlink.send(name, exchange.shared, free=not counted)
        if counted and self._channel.own_rule:
            self._downlink.count_enclosed(enclosed_tensors(exchange, self._P))
        summed = name if exchange.reduce != "rows" and exchange.group_N is None else None
        watch = functools.partial(self._probe_honest_rows, exchange, shared)
        uplink = self._uplink.announce(compressor, self._downlink, watch, summed) if sends else ()
        unchanged = not uplink or (compressor is None and self._uplink.idle)
        record = None
        if self.recording and sends:
            record = "rows" if self._can_keep_all_rows else "norms"
        statistics_S, latest_S = statistics.statistics_to_send() if statistics else (None, None)
        repeat = self._repeats[name]
        self._repeats[name] += bool(uplink)
        can_sum = accepts_client_weights(exchange.function) or only_returns_cohort_update(exchange.function)
        return replace(
            exchange,
            shared=shared,
            statistics_S=statistics_S,
            latest_S=latest_S,
            repeat=repeat,
            number=self._exchanges,
            name=name,
            uplink=uplink,
            record=record,
            sums=exchange.reduce in ("mean", "sum") and unchanged and can_sum,
        )

    def _probe_honest_rows(
        self,
        exchange: Exchange,
        shared: tuple[Any, ...],
        weight_C: np.ndarray,
        squares: float,
        reduce: Reduce,
    ) -> tuple[Tensor, ...]:
        """Return the rows that clients are about to send and their squares, or weighted means; count no bits."""
        plan = replace(exchange.plan, weight_C=weight_C.astype(np.float64))
        values = (exchange.function, squares, *shared)
        request = Exchange(honest_rows, values, plan, reduce, measure=True, number=self._exchanges)
        return run_uncounted_exchange(self.worker_group, request).parts

    # ---- what rules read and call ----------------------------------------------------------------------------

    def key(self, purpose: str) -> Tensor:
        """A random key of this round for the server."""
        return streams.key(self._channel.seed, self.round, "server", purpose)

    @property
    def round(self) -> int:
        """This round, from 0."""
        return self.plan.round

    @property
    def ids(self) -> np.ndarray:
        """The cohort, in its fixed order."""
        return self.plan.ids_C

    @property
    def weights(self) -> np.ndarray:
        """Number of examples of each client of the cohort, or the weights that the selection gave them."""
        return self.plan.weight_C

    @property
    def number(self) -> int:
        """Number of clients in the cohort."""
        return len(self.plan.ids_C)

    @property
    def kinds(self) -> Kinds | None:
        """The kinds of client; None if all have the same network."""
        return self._channel.kinds

    @property
    def participation(self) -> float | Tensor:
        """The cohort's share of all clients; with several kinds, of each weight's holders, [P]."""
        if self.kinds is None:
            return self.number / self.total
        return (self.kinds.holders(self.ids) / self.kinds.holders().clamp(min=1)).float()

    @property
    def columns(self) -> dict[str, slice]:
        """Where each shared parameter is in a row, by name."""
        ends = itertools.accumulate((shape.numel() for shape in self._channel.shapes), initial=0)
        return dict(zip(self._channel.names, itertools.starmap(slice, itertools.pairwise(ends)), strict=True))

    @property
    def trained_shapes(self) -> list[Size]:
        """Shapes of the shared parameters that have a gradient."""
        return self._channel.trained_shapes

    @property
    def head_names(self) -> list[str]:
        """Names of the parameters of the head, which is the last ``nn.Linear`` that the network calls."""
        if self.model is None:
            raise ConfigError("Clients.head_names needs the clients of a run, as a rule receives them.")
        return head_names(self.model[1])

    def module(self, x_P: Tensor) -> nn.Module:
        """A new copy of the network with these shared parameters, on the CPU and in evaluation mode.

        Layers in ``Simulation.keep`` are the mean of this cohort's, which is not counted as traffic.
        """
        if self.model is None:
            raise ConfigError(
                "Clients.module needs the clients of a run, as a rule or a probe receives them."
            )
        if x_P.shape != (self._P,):
            raise ConfigError(f"Clients.module needs one row [{self._P}], got {list(x_P.shape)}.")
        module, network, layout = self.model
        self.evaluates = True
        x_P = self._fill_running_statistics(x_P.cpu())
        if isinstance(layout, PersonalLayers):
            personal_K = self.mean(personal_parameters, uniform=True, measure=True)
            x_P = layout.join_shared_and_personal(x_P, personal_K[None])[0]
        return isolated_eval_module(ClientModuleFactory(module, network), x_P)

    def write(self, name: str, value: Tensor) -> None:
        """Set a buffer or a frozen weight of the global model at the end of the round. ``module`` reads them.

        The first call may begin the run again, with this tensor as a part of the model's row. Clients then train on
        plain copies of the network. They receive the tensor with the model, and send it only if training changes it.

        Args:
            name: as in the network's ``state_dict``.
            value: of the tensor's shape.
        """
        if self.model is None or self.kinds:
            raise ConfigError("Clients.write needs the clients of a run, all with the same network.")
        self._written.add(name, value, *self.model[:2], self.columns)

    @property
    def public(self) -> PublicExamples:
        """The examples of ``Simulation.public``, on the CPU: inputs ``x``, and labels ``y`` or None."""
        return public_examples(self.dataset)

    def server_model(self, x_P: Tensor) -> ServerModel:
        """A new network with these parameters for the server to call and train, on the CPU and in simulated time.

        The global model plus a client's update gets that client's running statistics, and plus a mean update their
        mean, as in ``module``. Under ``ByClient``, ``head`` is that of the last kind only.
        """
        return self._cpu_server_context.server_model(self._fill_running_statistics(x_P))

    def _fill_running_statistics(self, value: Any) -> Any:
        """Fill in the running statistics of models [P] or [C, P] from a user's rule; other values pass unchanged."""
        is_model = isinstance(value, Tensor) and value.shape[-1:] == (self._P,) and value.dim() <= 2
        if not (self.statistics and self._channel.own_rule and is_model and value.is_cpu and value.numel()):
            return value
        complete = self.statistics.complete
        return complete(value) if value.dim() == 1 else torch.stack([complete(x_P) for x_P in value])

    def on_gpu(self, function: Callable[..., Any], *values: Any) -> Any:
        """Return ``function(side, *values)``, which trains at the server: on the run's GPU if it has one.

        ``side`` has ``server_model``, ``public``, ``key`` and ``server_computes``, and the ``device`` of its networks.
        The values are passed as they are, and tensors in the result come back on the CPU. The function may run in an
        actor, and again on the CPU if GPU memory runs out, so it must change nothing outside itself.
        """
        worker_group: Any = self.worker_group
        values = tuple(map(self._fill_running_statistics, values))
        if getattr(worker_group, "has_gpu", False):
            if reply := worker_group.on_gpu(replace(self._progress), function, *values):
                result, progress, counted = reply
                self._progress.models = progress.models
                for examples in counted:
                    self.server_computes(examples)
                return result
            warnings.warn(NO_ROOM, GpuMemoryWarning, stacklevel=2)
        return function(self._cpu_server_context, *values)

    @functools.cached_property
    def _cpu_server_context(self) -> ServerTrainingContext:
        if self.model is None:
            raise ConfigError("Clients.server_model needs the clients of a run, as a rule receives them.")
        module, network, layout = self.model
        copies = functools.partial(ClientModuleFactory, module, network)
        return ServerTrainingContext(copies, layout, self.dataset, self._progress, self.server_computes)

    @functools.cached_property
    def flops(self) -> int:
        """Floating-point operations of training the network on one example, to compare other work with."""
        if self.model is None or self.dataset is None:
            raise ConfigError("Clients.flops needs the clients of a run, as a rule receives them.")
        return training_flops(self.model[1], self.dataset)

    def server_computes(self, examples: float) -> None:
        """Count other work of the server in simulated time: as much as training the network on so many examples."""
        if not 0 <= examples < math.inf:
            raise ConfigError(
                f"Clients.server_computes needs a number of examples, at least 0, got {examples}."
            )
        self.evaluates = True
        if self.clock:
            self.clock.at_server(examples)

    def initial(self, number: int) -> Tensor:
        """Different initial models, [number, P]: the experiment's own, and the network built with other seeds.

        A network that is the same for every seed, such as a pretrained one, gets a new last layer.
        """
        if self.initial_models is None:
            raise ConfigError("Clients.initial needs the clients of a run, as a rule receives them.")
        return self.initial_models(number)

    @property
    def groups(self) -> Groups:
        """The servers of the clients' groups, for exchanges on two levels."""
        if self._channel.group_N is None:
            raise ConfigError("Clients.groups needs groups. Give the rule the property two_level_groups.")
        return Groups(self.exchange, self.plan, self._channel, self._uplink, self.clock, self._group_state)

    @property
    def all_informed(self) -> bool:
        """True if every client receives every message of the server, and in full."""
        lost = self.clock is not None and self.clock.times.devices.loses
        in_full = self._channel.downlink is None
        return self.number == self.total and self.plan.uniform and in_full and not lost

    @property
    def lr(self) -> float:
        """Learning rate of the clients' local training in this round."""
        if math.isnan(self.plan.lr):
            raise ConfigError(UNKNOWN_STEP_SIZE)
        return self.plan.lr

    def mean(
        self,
        function: Callable[..., Any],
        *shared: Any,
        uniform: bool = False,
        measure: bool = False,
        compressor: Compressor | None = None,
        wait: bool = True,
        encoded: Encoded | None = None,
    ) -> Any:
        """Mean over the cohort of the rows that ``function(cohort, *shared)`` returns.

        Args:
            function: a client function; may return several tensors of rows as a tuple.
            shared: values for all clients. Tensors and arrays count as downloads of 32 bits a number, each once a
                round; of a ``Table`` one row counts, and a ``Message`` gives its own length. Plain numbers are free,
                and so are tensors without dimensions. A tensor that has changed counts again.
            uniform: give all clients the same weight instead of their number of examples.
            measure: only measure: no bits are counted, and rows that clients keep do not change.
            compressor: the rule's own compressor, after the experiment's uplink.
            wait: if False, clients go on computing in simulated time while their rows travel, until the rule sends
                them a tensor.
            encoded: how ``function`` itself has compressed its rows, so that a ring adds them in that format.

        Returns:
            The mean row [P], or a tuple of means.
        """
        weight_C = np.ones(self.number) if uniform else self.weights
        plan = replace(self.plan, weight_C=weight_C / weight_C.sum())
        # A guarantee of privacy needs weights that are known beforehand.
        by_examples = not uniform and not any(isinstance(each, Privacy) for each in self._channel.uplink)
        request = Exchange(
            function, shared, plan, "mean", measure, wait=wait, encoded=encoded, by_examples=by_examples
        )
        return self._weighted_sum(request, compressor, uniform)

    def weighted(
        self,
        function: Callable[..., Any],
        *shared: Any,
        weight_C: np.ndarray,
        uniform: bool = False,
        measure: bool = False,
        compressor: Compressor | None = None,
        wait: bool = True,
        encoded: Encoded | None = None,
    ) -> Any:
        """Weighted sum over the cohort of the rows that ``function`` returns; arguments as for ``mean``."""
        plan = replace(self.plan, weight_C=weight_C)
        request = Exchange(function, shared, plan, "mean", measure, wait=wait, encoded=encoded)
        return self._weighted_sum(request, compressor, uniform)

    def _weighted_sum(self, request: Exchange, compressor: Compressor | None, uniform: bool) -> Any:
        total = self.exchange(request, compressor)[0].parts
        if not request.measure:
            total = self._uplink.apply_server_transforms(total, request.plan.weight_C, uniform)
        return _unwrap_single_item(total)

    def sum(
        self,
        function: Callable[..., Any],
        *shared: Any,
        measure: bool = False,
        compressor: Compressor | None = None,
    ) -> Any:
        """Plain sum over the cohort of the rows that ``function`` returns; arguments as for ``mean``."""
        total = self.exchange(Exchange(function, shared, self.plan, "sum", measure), compressor)[0].parts
        return _unwrap_single_item(
            total if measure else self._uplink.apply_server_transforms(total, np.ones(1), True)
        )

    def rows(
        self,
        function: Callable[..., Any],
        *shared: Any,
        width: int | None = None,
        measure: bool = False,
        compressor: Compressor | None = None,
    ) -> Any:
        """All rows [C, width] in the order of ``ids``, for rules that need more than a sum.

        Args:
            function: a client function.
            shared: values for all clients.
            width: numbers in a row, if not P.
            measure: as for ``mean``.
            compressor: as for ``mean``.

        Raises:
            ConfigError: they would take more than 4.3 GB on one machine.
        """
        if isinstance(compressor, OverSenders):
            raise ConfigError(
                "OverSenders is for Clients.mean and Clients.sum. Give Clients.rows its inner compressor."
            )
        require_rows_fit_memory(self.number, width or self._P)
        request = Exchange(function, shared, self.plan, "rows", measure)
        return _unwrap_single_item(self.exchange(request, compressor)[0].parts)

    def combine(
        self, aggregator: Aggregator, function: Callable[..., Any], *shared: Any, before_P: Tensor
    ) -> Tensor:
        """An aggregator's result for the rows that ``function`` returns, [P]; arguments as for ``mean``.

        Running statistics are aggregated apart from them. If the aggregator works coordinate by coordinate, each node
        of a cluster takes a slice of the columns, and no process needs all rows.

        Args:
            aggregator: combines the rows.
            function: a client function.
            shared: values for all clients.
            before_P: the aggregator's result in the previous round, or zeros.
        """
        key = self.key("aggregate")
        can_divide = get_component_trait(aggregator, "by_coordinate", inherited=False) and not self.kinds
        if can_divide and getattr(self.worker_group, "combines_rows", lambda _: False)(
            4 * self.number * self._P
        ):
            combine = functools.partial(aggregator.combine, key=key, before_P=torch.empty(0))
            request = Exchange(function, shared, self.plan, "rows", combine=combine)
            return self.exchange(request)[0].parts[0][0]
        combined_P = aggregator.combine(self.rows(function, *shared), key, before_P)
        beside = self.statistics
        if beside and beside.moved_CS is not None and not aggregator.keeps:
            beside.moved_S = aggregator.combine(beside.moved_CS, key, torch.zeros_like(beside.begun_S))
        return combined_P

    def run(self, function: Callable[..., Any], *shared: Any, look: bool = False) -> Any:
        """Run ``function`` on the clients, which change their own rows and send nothing.

        Args:
            function: a client function.
            shared: values for all clients.
            look: also return the uniform mean of the rows that it returns. Nothing is counted as sent for it.
        """
        if not look:
            self.exchange(Exchange(function, shared, self.plan, "none"))
            return None
        plan = replace(self.plan, weight_C=np.full(self.number, 1 / self.number))
        return _unwrap_single_item(self.exchange(Exchange(function, shared, plan), sends=False)[0].parts)

    def observed_model(
        self, function: Callable[..., Any], *shared: Any, measure: bool = False
    ) -> Tensor | Deferred:
        """The uniform mean of models that clients keep, for ``Server.at``. It travels only if it is read.

        Args:
            function: a client function that returns the models, [C, P]. Nothing is counted as sent for them.
            shared: values for all clients.
            measure: as for ``mean``.
        """
        if self.held_sums is None or self.kinds:
            if measure:
                return self.mean(function, *shared, uniform=True, measure=True)
            return self.run(function, *shared, look=True)
        plan = replace(self.plan, weight_C=np.full(self.number, 1 / self.number))
        request = Exchange(function, shared, plan, "mean", measure)
        return self.held_sums.mean(request, lambda held: self.exchange(held, sends=False)[0])

    def mix(self, names: str | Sequence[str], matrix_CC: csr_array, bits_C: np.ndarray | None = None) -> None:
        """Multiply rows that clients keep by W: x_i <- sum_j w_ij x_j, with one message for each edge.

        Args:
            names: names of the rows, which are sent together; every client must have them.
            matrix_CC: W; its k-th row and column belong to the cohort's k-th lowest id.
            bits_C: length of each client's row in bits, by increasing id; None for 32 a number, or the bits of
                ``parts.compress``.
        """
        mixing = self._build_gossip_mixing("mix", matrix_CC)
        names = [names] if isinstance(names, str) else names
        lengths = [self._length(name, self.worker_group.mix(name, mixing)) for name in names]
        self._count_gossip_traffic(mixing, np.sum(lengths, 0) if bits_C is None else bits_C)
        for name in names:  # a mixture is no longer compressed
            self._bits_of.pop(name, None)

    def neighbours(self, name: str | Callable[..., Tensor], matrix_CC: csr_array, *shared: Any) -> Table:
        """Send rows to the clients' neighbours, who may read them one by one. Each edge counts as one message.

        Unlike with ``mix``, the runs of a sweep are then not vectorised.

        Args:
            name: name of rows that clients keep, which all neighbours get. Or a client function that returns another
                message for each edge, [C, D, width]: the first for the client itself, which is free, then for its
                receivers by increasing id, with any padding up to the same D for all. On a graph whose edges go both
                ways, that is the order of ``Cohort.read_neighbours``.
            matrix_CC: W, as for ``mix``. Client i receives a row of j if w_ij is not 0.
            shared: values for the function.

        Returns:
            A value that costs no further bits. Client functions read it with ``Cohort.read_neighbours``.

        Raises:
            ConfigError: the rows of all clients take more than 4.3 GB, since each process gets them all.
        """
        mixing = self._build_gossip_mixing("neighbours", matrix_CC)
        if isinstance(name, str):
            require_rows_fit_memory(self.number, self.worker_group.fetch(name, mixing.ids_C[:1]).shape[1])
            rows_CP = self.worker_group.fetch(name, mixing.ids_C)
            self._count_gossip_traffic(mixing, self._length(name, rows_CP.shape[1]))
            return SentRows(rows_CP, mixing=mixing)
        rows_CDP = self.exchange(Exchange(name, shared, self.plan, "rows"), sends=False)[0].parts[0]
        D = 1 + int(mixing.messages().max())
        if rows_CDP.dim() != 3 or rows_CDP.shape[1] != D:
            raise ConfigError(
                f"Clients.neighbours needs a message for each edge and one for the client itself, [C, {D}, width], "
                f"but its function returns {['C', *rows_CDP.shape[1:]]}."
            )
        require_rows_fit_memory(self.number, rows_CDP[0].numel())
        self._count_gossip_traffic(mixing, np.full(self.number, FLOAT * rows_CDP.shape[2]))
        return SentRows(rows_CDP[torch.from_numpy(np.argsort(self.ids))], mixing=mixing)

    def _build_gossip_mixing(self, how: str, matrix_CC: csr_array) -> Mixing:
        self._check_can_send_client_state(how)
        matrix_CC = csr_array(matrix_CC)
        if matrix_CC.shape != (self.number, self.number):
            raise ConfigError(
                f"Clients.{how} needs a matrix [{self.number}, {self.number}] for this round's clients, got "
                f"{matrix_CC.shape}. Use topology.mixing(clients.number, server.round)."
            )
        return Mixing.of(matrix_CC, np.sort(self.ids))

    def _length(self, name: str, width: int) -> np.ndarray:
        """Return the bits in each client's row of this name, by increasing id."""
        if name in self._bits_of:
            return self._bits_of[name][np.argsort(self.ids)]
        return np.full(self.number, FLOAT * width)

    def _count_gossip_traffic(self, mixing: Mixing, bits_C: np.ndarray) -> None:
        self.gossips = True
        if self.clock:
            self.clock.time_mixing(mixing, bits_C)
        bits = int(np.dot(mixing.messages(), bits_C))
        self.bits_C[np.argsort(self.ids)] += mixing.messages() * bits_C
        self.bits_up += bits
        self._bits_mixed += bits

    def best(
        self, score: Callable[..., Tensor], name: str, *shared: Any, groups: np.ndarray | None = None
    ) -> Any:
        """The client with the lowest score in each group, and its row ``name``.

        Args:
            score: client function that returns a score for each client, [C]. Ties go to the lower id.
            name: name of the rows that clients keep.
            shared: values for all clients.
            groups: group of each client, in the order of ``ids``; None for one group.

        Returns:
            ids [G], rows [G, P] and scores [G] of the winners, by increasing group.
        """
        score_C = self.rows(_as_rows, score, *shared, width=1)[:, 0].numpy()
        group_C = np.zeros(self.number, np.int64) if groups is None else groups
        order = np.lexsort((self.ids, score_C, group_C))
        first = np.r_[True, np.diff(group_C[order]) != 0]
        winners = order[first]
        return self.ids[winners], self.fetch(name, self.ids[winners]), score_C[winners]

    def fetch(self, name: str, ids: np.ndarray) -> Tensor:
        """Rows ``name`` that these clients keep, [len(ids), P]. They are sent to the server."""
        self._check_can_send_client_state("fetch")
        rows_KP = self.worker_group.fetch(name, ids)
        if self._on_ring and self.clock:
            bits_C = np.isin(self.ids, ids) * float(FLOAT * rows_KP.shape[1])
            self.clock.exchange(
                0, Work(), self._count_collective_bits(ring_all_gather_cost(bits_C, self.ids))
            )
            return rows_KP
        self.bits_up += 32 * rows_KP.numel()
        self.bits_C[np.isin(self.ids, ids)] += 32 * rows_KP.shape[1]
        if self.clock:
            self.clock.time_fetch(ids, 32 * rows_KP.shape[1])
        return rows_KP

    def _check_can_send_client_state(self, how: str) -> None:
        """Reject sending per-client state if networks differ, and warn that uplink transforms do not apply to it."""
        if self.kinds:
            raise ConfigError(
                f"Clients.{how} needs clients with the same network. Use Clients.mean, or one network."
            )
        changing = [t for t in self._channel.uplink if not t.on_data]
        if changing:
            warnings.warn(
                f"This rule sends rows that clients keep (Clients.{how}) as they are: "
                f"{type(changing[0]).__name__} in Simulation.uplink does not change them. Use Clients.mean or "
                "Clients.rows to apply it.",
                UnusedFieldWarning,
                stacklevel=3,
            )

    # ---- the end of the round --------------------------------------------------------------------------------

    @property
    def bits_down(self) -> int:
        """Bits that all clients received so far."""
        return (0 if self._on_ring else self._downlink.bits) + self._bits_mixed + self.bits_unused

    @property
    def received(self) -> Any:
        """Bits that each client of the cohort received so far: a number, or [C] if they are of several kinds."""
        return self._downlink.downloaded

    @property
    def received_alone(self) -> int:
        """The part of ``received`` that only the cohort received, not all clients of the experiment."""
        return self._downlink.downloaded_alone

    def received_by(self, ids: np.ndarray) -> np.ndarray:
        """``received_alone`` for each of these clients, with the rows of its own kind."""
        return self._downlink.alone_for(ids)

    @property
    def protects(self) -> bool:
        """See ``Channel.protects``."""
        return self._channel.protects

    def settled(self, server: Server) -> Server:
        """End the round, and return the server with its running statistics and the state of channel and clock."""
        self._downlink.settle(answered=self._uplink.used)
        self._uplink.settle(self.cohort_shows)
        if self.protects:
            self.ignore_diverged_clients()  # such a transform sends zeros for rows that are not finite
        if self.statistics:
            server = self.statistics.update_server(server)
        return self.skipped(self._written.apply(server))

    def skipped(self, server: Server) -> Server:
        """Return the server with the new state of channel and clock, which alone change if no client is counted."""
        if not self.number and not self.plan.expected:  # an empty secret sample still gets its noise
            self._uplink.settle_skipped()
        state = replace(
            server.state, uplink=self._uplink.state, downlink=self._downlink.copies, groups=self._group_state
        )
        if self.clock:
            self.clock.end()
            notes = self.clock.notes()
            if "computing" in self.notes or "computing" in self.reports:  # a rule's own column keeps its name
                del notes["computing"]
            self.notes |= notes
            state = replace(state, clock=self.clock.state)
        return Server(server.x_or_deferred, server.round, state, server.statistics)

    def follow(self, message: Clients) -> None:
        """Remember what clients received and sent before the round was skipped, for the next difference and for ε."""
        self._downlink.copies = message._downlink.copies
        self._uplink.follow(message._uplink)

    def begin_from(self, server: Server) -> None:
        """Note the server before the round, whose model transforms may watch."""
        self._uplink.server = server

    def hold(self, earlier: Clients) -> None:
        """Do not send again what these clients received as candidates of this round."""
        self._downlink.hold(earlier._downlink)

    @property
    def _can_keep_all_rows(self) -> bool:
        """True if all clients' rows may be kept until the round ends."""
        return self.number * self._P * 4 <= ROWS_LIMIT

    def step(self, before: Server, after: Server) -> Tensor:
        """How the round changed the model that clients were sent, [P].

        Some rules keep that model in their state, and report another, such as a mean of the last ones.
        """
        rows = [value for value in self._downlink.values_sent if isinstance(value, Tensor)]
        rows = [value for value in rows if value.shape == before.x_P.shape]
        model_P, entries = self.given or (before.x_P, before.state.rule)
        if rows and not any(row_P is model_P for row_P in rows):
            for name, value in before.state.rule.items():
                if entries.get(name) is rows[0] and name in after.state.rule:
                    return after.state.rule[name] - value
        return after.x_P - before.x_P

    def sent(self, step_P: Tensor) -> dict[str, np.ndarray]:
        """Norm of the update that each client sent in this round, and its cosine with the server's step, by name, [C].

        Args:
            step_P: how the round changed the global model.
        """
        if not self._can_keep_all_rows:
            warnings.warn(NO_COSINES, ResultWarning, stacklevel=2)
        reports = run_uncounted_exchange(
            self.worker_group, Exchange(compare_with_step, (step_P,), self.plan, "none", measure=True)
        ).reports
        return {name: reports[name] for name in COMPARED}


def personal_parameters(cohort: Cohort) -> Tensor:
    """Return the parameters of the clients' personal layers, [C, K]. This is a client function."""
    assert isinstance(cohort.layout, PersonalLayers)
    return cohort.layout.personal_rows(cohort.state)


def _as_rows(cohort: Cohort, score: Callable[..., Tensor], *shared: Any) -> Tensor:
    return score(cohort, *shared).unsqueeze(1)


def _unwrap_single_item(value: tuple[Any, ...]) -> Any:
    return value[0] if len(value) == 1 else value
