"""Predict time, memory and traffic of a run on a cluster, from its calibration.

``predict_run`` multiplies what was measured:

    training      clients' work * clients / measured clients * slowdown / speed * the busiest actor's share of it
    network       bytes / rate of the links that they pass; see ``traffic.py``
    coordinator   its own work, and the time to copy those bytes
    calls         a fixed time for each exchange, and for each actor in it

The parts of a round are added, except that rows for the next round move during training. Traffic is what the simulation
moves and not what its clients would send: a compressed update travels as part of a whole sum. A round of an
asynchronous rule is one update of the server, and only the clients of one exchange train side by side. Probes,
checkpoints, stop rules, lost machines and other users of the cluster are left out.
"""

from __future__ import annotations

import functools
import math
from dataclasses import asdict, dataclass, field, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from raysim._clients.backends.block_size import choose_block_size, count_work_shares, idle_actor_advice
from raysim._clients.client_blocks import number_of_blocks
from raysim._clients.hardware import gpu_memory
from raysim._clients.rows.gossip_mixing import HALO
from raysim._coordinator.preparation.memory_sizes import ByteSizes
from raysim._core.interfaces import Aggregator, Topology
from raysim._core.local_training_settings import fit_rule
from raysim._core.plugin import ConfigError
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.requests_and_replies import HEAVY, ROWS_LIMIT
from raysim._report.column_formatting import duration, format_data_size
from raysim._tools.planning import traffic
from raysim._tools.planning.machine_specs import ClusterSpec, Machine, here
from raysim._tools.planning.measure_rounds import Calibration, MeanRoundMeasurement, busiest_actor_share

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

WORTH_DOUBLING = 1.25  # times as fast, for twice the nodes to pay
CLIENT_BYTES = 16  # of a call for each client: its id and weight
EDGE_BYTES = 12  # of an entry of a mixing matrix
EDGES = 10_000_000  # of a mixing matrix that is written out; larger ones are scaled up
HEAD_CLIENT_BYTES = 330  # of the coordinator's memory for each client
HEAD_VECTORS = (
    6  # of the model's size: the network here and in the object store, the sent model, the server's step
)
ACTOR_CLIENT_BYTES = 16  # of every actor's memory for each client of the experiment, and
OWN_CLIENT_BYTES = 120  # for each client that it has trained
RAY_NODE_BYTES, RAY_HEAD_BYTES = 0.4e9, 0.8e9  # of Ray 2.60
STORE_SHARE = 0.3  # of a machine's memory is Ray's object store
NEAR_BYTE_S, FAR_BYTE_S = 2.5e-10, 2e-9  # of the coordinator, to or from actors on its machine and on others


@dataclass(frozen=True)
class RoundCost:
    """Seconds of a round by what takes them, and its bytes by who sends or receives them."""

    training_s: float
    head_network_s: float
    node_network_s: float
    coordinator_s: float
    calls_s: float
    down_bytes: float
    up_bytes: float
    halo_bytes: float
    node_down_bytes: float
    node_up_bytes: float

    @property
    def seconds(self) -> float:
        """The whole round."""
        return self.training_s + self.head_network_s + self.node_network_s + self.coordinator_s + self.calls_s


@dataclass(frozen=True)
class MemoryNeeds:
    """Bytes that an actor, its part of a GPU, a node and the coordinator's machine need."""

    actor_bytes: float
    gpu_bytes: float
    node_bytes: float
    head_bytes: float


@dataclass(frozen=True)
class Forecast:
    """What a run takes. ``busy`` holds shares of a round's time and of memory; ``idle`` actors have no work.

    From ``enough_nodes`` on, twice the nodes are less than 1.25 times as fast; it is None without a cluster.
    """

    actors: int
    idle: int
    blocks: int
    clients: int
    cohort: int
    round_s: float
    evaluation_s: float
    total_s: float
    round: RoundCost
    memory: MemoryNeeds
    busy: dict[str, float]
    notes: list[str] = field(default_factory=list)
    enough_nodes: int | None = None

    @property
    def first(self) -> str:
        """What is busiest or fullest."""
        return max(self.busy, key=lambda name: self.busy[name])

    @property
    def full(self) -> dict[str, float]:
        """Memory that does not suffice, and what share of it is needed."""
        return {name: share for name, share in self.busy.items() if share > 1 and "memory" in name}


def local_cluster_spec() -> ClusterSpec:
    """Return a cluster of this machine alone."""
    return ClusterSpec(here(), None, 1, None)


def actors_per_node(simulation: Simulation, cluster: ClusterSpec, per_gpu: int = 1) -> int:
    """Return the number of actors that a node holds.

    Raises:
        ConfigError: a node is too small for one.
    """
    worker = cluster.worker
    each = simulation.placement.cpus_per_actor
    number = worker.gpus * per_gpu or int(worker.cpus / each + 1e-9)
    if number < 1:
        raise ConfigError(
            f"A client actor takes placement.cpus_per_actor={each:g}, but the node {worker.name} has {worker.cpus:g} "
            "CPUs. Choose another --worker-type or a smaller cpus_per_actor."
        )
    return number


def predict_run(
    simulation: Simulation,
    facts: Calibration,
    cluster: ClusterSpec,
    *,
    per_node: int | None = None,
    clients: int | None = None,
    speed: float = 1.0,
) -> Forecast:
    """Predict the time, memory and traffic of a run on a cluster.

    Args:
        simulation: the experiment.
        facts: its calibration.
        cluster: where it runs.
        per_node: actors on each node; one for each GPU, or as many as the CPUs allow, if not given.
        clients: clients of the experiment, each like the measured ones; as many as were measured if not given.
        speed: how many times faster a core or GPU of the cluster is than one here.

    Raises:
        ConfigError: the rule cannot have so many clients, or a node is too small for an actor.
    """
    clients = facts.clients if clients is None else clients
    if clients < 1:
        raise ConfigError(f"There must be at least one client, got --clients {clients}.")
    cohort = simulation.cohort_size(clients)
    fit_rule(simulation.rule, clients, cohort, simulation.local)
    simulation.selection.fit(clients, cohort)
    per_node = per_node or actors_per_node(simulation, cluster)
    device = "cuda" if cluster.worker.gpus else "cpu"
    form = facts.row_floats, device, facts.steps, facts.form, facts.most, facts.batch
    block = simulation.execution.block or choose_block_size(cohort, *form)
    case = _ClusterCostModel(simulation, facts, cluster, per_node, clients, cohort, block, speed)
    found = case.predict()
    twice = case.on(2 * cluster.nodes).cost()
    gain = found.round_s / max(twice.seconds, 1e-12)
    doubled = f"Twice the nodes: {duration(twice.seconds)} a round, {gain:.2f} times as fast."
    full = [f"It does not fit: {name} would be {share:.0%} full." for name, share in found.full.items()]
    if cluster.head:
        enough = case.enough_nodes()
        found = replace(found, enough_nodes=enough)
        doubled += (
            f" More than {enough:,} node{'s' * (enough > 1)} do not pay: twice as many would save less than a fifth of "
            "a round."
        )
    found.notes.extend([*case.notes(), *case.notes_on_rounds(), doubled, *full])
    return found


def predict_in_process_seconds(
    simulation: Simulation, facts: Calibration, cohort: int | None = None
) -> float:
    """Return the seconds of all rounds and evaluations without actors, on what the calibration was measured on.

    Args:
        simulation: the experiment.
        facts: its calibration.
        cohort: clients in a round; those of the experiment if not given.
    """
    cohort = cohort or simulation.cohort_size(facts.clients)
    grown = cohort / facts.cohort if simulation.rule.waits else 1.0
    round_s = facts.round.work_s * grown + facts.round.coordinator_s
    return simulation.rounds * round_s + count_evaluations(simulation) * facts.evaluation_s


def describe_other_placement(
    simulation: Simulation, facts: Calibration, found: Forecast, is_here: bool
) -> str:
    """Return a note for an experiment that asks for another number of actors than the forecast has."""
    actors = simulation.placement.actors
    note = f"This is for a run with placement.actors={found.actors}, but the experiment has {actors}."
    if actors or not is_here or found.clients != facts.clients:
        return f"{note} Add that override when you start it."
    seconds = predict_in_process_seconds(simulation, facts)
    return f"{note} As it is, it runs in one process, where its rounds take about {duration(seconds)}."


def count_evaluations(simulation: Simulation) -> int:
    """Return the evaluations of a run, with the one before its first round."""
    return 1 + math.ceil(simulation.rounds / simulation.evaluate_every)


@dataclass(frozen=True)
class _ClusterCostModel:
    """An experiment on a cluster."""

    simulation: Simulation
    facts: Calibration
    cluster: ClusterSpec
    per_node: int
    clients: int
    cohort: int
    block: int
    speed: float

    @property
    def actors(self) -> int:
        return self.per_node * self.cluster.nodes

    @property
    def blocks(self) -> int:
        shares = count_work_shares(self.device, self.actors, self.simulation.execution.block)
        return number_of_blocks(self.together, self.block, shares)

    @property
    def together(self) -> int:
        return self.facts.count_parallel_clients(self.simulation, self.cohort)

    @property
    def device(self) -> str:
        return "cuda" if self.cluster.worker.gpus else "cpu"

    @property
    def sizes(self) -> ByteSizes:
        return self.facts.sizes(self.clients)

    @property
    def has_per_client_server_work(self) -> bool:
        """Whether the coordinator works on a row, or on the neighbours, of every client."""
        return self.facts.round.mixings > 0 or self._find_rule_component(Aggregator) is not None

    def _find_rule_component(self, kind: type) -> Any:
        return next((value for value in vars(self.simulation.rule).values() if isinstance(value, kind)), None)

    @property
    def has_sharded_aggregation(self) -> bool:
        """Whether the actors each aggregate a slice of all rows, as for a median, in place of the coordinator."""
        aggregator = self._find_rule_component(Aggregator)
        if aggregator is None or not get_component_trait(aggregator, "by_coordinate", inherited=False):
            return False
        row = 4 * self.facts.parameters
        return self.cohort * row > ROWS_LIMIT or (self.cluster.head is not None and row > HEAVY)

    @property
    def layout(self) -> traffic.Layout:
        busy = min(self.actors, self.blocks)
        head = self.cluster.head
        rates = (
            (_network_bytes_per_second(head), _network_bytes_per_second(self.cluster.worker)) if head else ()
        )
        return traffic.Layout(
            math.ceil(busy / self.per_node),
            busy,
            self.blocks,
            4 * self.facts.parameters,
            *rates,
            has_links=self.simulation.placement.links != "off",
        )

    def on(self, nodes: int) -> _ClusterCostModel:
        """The same experiment on another number of nodes."""
        return replace(self, cluster=replace(self.cluster, nodes=nodes))

    def enough_nodes(self) -> int:
        """The first power of two of nodes that is not worth doubling, and after which the next is not either."""
        seconds = functools.cache(lambda nodes: self.on(nodes).cost().seconds)
        nodes = 1
        while any(seconds(nodes) > WORTH_DOUBLING**k * seconds(nodes << k) for k in (1, 2)):
            nodes *= 2
        return nodes

    def predict(self) -> Forecast:
        facts = self.facts
        cluster = self.cluster
        sim = self.simulation
        cost = self.cost()
        memory = self.memory()
        evaluation_s = facts.evaluation_s * self._busiest_actor_time_ratio(facts.chunks) + facts.calls.call_s
        evaluation_s += facts.calls.actor_s * min(facts.chunks, self.actors)
        observed = MeanRoundMeasurement(
            exchanges=1, sent_bytes=facts.round.held_bytes, sum_bytes=facts.round.held_bytes
        )
        fetching = traffic.broadcast_and_reduce_traffic(observed, self.layout)
        evaluation_s += fetching.head_s + fetching.node_s
        data_s = (
            cluster.nodes * self.sizes.data / _network_bytes_per_second(cluster.head) if cluster.head else 0.0
        )
        whole_s = (
            facts.calls.start_s + data_s + sim.rounds * cost.seconds + count_evaluations(sim) * evaluation_s
        )
        idle = max(0, self.actors - self.blocks)
        seconds = (cost.seconds, evaluation_s, whole_s)
        sizes = self.actors, idle, self.blocks, self.clients, self.cohort
        return Forecast(*sizes, *seconds, cost, memory, self._resource_utilisation(cost, memory))

    def _busiest_actor_time_ratio(self, pieces: int, least: float = 0.0) -> float:
        """Time of work on the busiest actor, or on a node whose actors share cores, over that in one process here.

        Args:
            pieces: equal pieces of the work.
            least: the part of it that cannot be divided.
        """
        worker = self.cluster.worker
        measured = self.facts.calls.slowdown
        units = worker.gpus or worker.cpus
        share = max(busiest_actor_share(pieces, self.actors), least)
        share = max(share, min(1.0, share * min(pieces, self.per_node)) / units)
        together = max(1, min(self.per_node, int(units), len(measured)))
        alike = (worker.gpus > 0) == (self.facts.device == "cuda")
        return share * measured[together - 1 if alike else 0] / self.speed

    def cost(self) -> RoundCost:
        """What a round takes."""
        facts = self.facts
        each = self.facts.round
        calls = self.facts.calls
        layout = self.layout
        grown = self.cohort / facts.cohort
        cohort = self.cohort
        moving = cohort
        exchanges = each.exchanges
        if not self.simulation.rule.waits:
            # A round has the same arrivals in any cohort; wider exchanges are rarer.
            grown = 1.0
            cohort = facts.together
            moving = each.trained
            exchanges *= facts.together / self.together
        training_s = (
            each.work_s * grown * self._busiest_actor_time_ratio(self.blocks, facts.largest / self.together)
        )
        own_s = each.coordinator_s * (grown if self.has_per_client_server_work else 1.0)
        edges, swapped, pairs = self._gossip_mixing_costs(layout.actors)
        moved = traffic.broadcast_and_reduce_traffic(each, layout)
        crossing = swapped if self.per_node == 1 else self._gossip_mixing_costs(layout.nodes)[1]
        moved += traffic.between_nodes(crossing, layout)
        if self.sizes.kept_client and self.cohort < self.clients:  # rows follow their clients to other actors
            kept = self.sizes.kept_client * moving
            swapped += kept * self._remote_state_fraction(self.actors)
            pairs += 2 * min(moving, self.actors * (self.actors - 1))
            moved += self._client_state_traffic(kept, training_s)
        returned = cohort * each.client_bytes
        if self.has_sharded_aggregation:
            moved += traffic.between_nodes(returned * (1 - 1 / layout.nodes), layout)
            returned = each.client_bytes
            own_s /= layout.nodes
        ids = CLIENT_BYTES * cohort * each.exchanges + EDGE_BYTES * edges
        moved += traffic.traffic_through_head(ids, returned + each.fetched_bytes, layout)
        is_stored = each.sent_bytes > traffic.INLINE_BYTES * each.exchanges
        copied = moved.up + ids + each.sent_bytes * (1 if is_stored else layout.actors)
        return RoundCost(
            training_s=training_s,
            head_network_s=moved.head_s,
            node_network_s=moved.node_s,
            coordinator_s=own_s + (FAR_BYTE_S if layout.has_remote_actors else NEAR_BYTE_S) * copied,
            calls_s=exchanges * (calls.call_s + calls.actor_s * layout.actors) + calls.actor_s * pairs,
            down_bytes=moved.down,
            up_bytes=moved.up,
            halo_bytes=swapped,
            node_down_bytes=moved.node_down,
            node_up_bytes=moved.node_up,
        )

    def _remote_state_fraction(self, places: int) -> float:
        """The share of a cohort whose rows are on another of so many actors or nodes."""
        share = 1 - 1 / places
        if count_work_shares(self.device, self.actors, self.simulation.execution.block) == 1:
            return share
        # Each client has a home. A home's clients in a cohort vary by their square root, and the excess goes elsewhere.
        return share * min(1.0, math.sqrt(2 * self.actors / (math.pi * self.cohort)))

    def _client_state_traffic(self, size: float, training_s: float) -> traffic.Traffic:
        """The traffic of a cohort's kept rows. Those of clients that sat out the round before have moved during it."""
        layout = self.layout
        crossing = size * self._remote_state_fraction(layout.nodes)
        early = 1 - self.cohort / self.clients if self.simulation.rule.waits else 0.0
        ahead = traffic.between_nodes(crossing * early, layout, hidden_s=training_s)
        return ahead + traffic.between_nodes(crossing * (1 - early), layout)

    def _gossip_mixing_costs(self, actors: int) -> tuple[float, float, float]:
        """Return a round's mixing-matrix entries, bytes sent between actors, and pairs of communicating actors."""
        topology = self._find_rule_component(Topology)
        known = self.facts.clients
        each = self.facts.round
        if topology is None:
            return 0.0, 0.0, 0.0
        edges = topology.mixing(known, 0).nnz
        degree = self.clients if edges > known * known / 2 else edges / known
        written = self.clients if self.clients * degree <= EDGES else known
        rows = 0
        pairs = 0
        rounds = range(8 if topology.varies else 1)
        for r in rounds:
            to, of = topology.mixing(written, r).nonzero()
            to_actor, of_actor = (index.astype(np.int64) * actors // written for index in (to, of))
            far = to_actor != of_actor
            rows += len(np.unique(to_actor[far] * written + of[far])) / len(rounds)
            pairs += len(np.unique(to_actor[far] * actors + of_actor[far])) / len(rounds)
        swapped = rows * self.clients / written * each.mixed_bytes
        return self.clients * degree * each.mixings, swapped, pairs * each.mixings

    def memory(self) -> MemoryNeeds:
        """What actors and machines need."""
        facts = self.facts
        sizes = self.sizes
        kept = sizes.kept_client * self.clients / self.actors
        block = math.ceil(self.together / self.blocks)
        training = block * sizes.training_client + sizes.model  # with the model that it starts from
        trained = self.clients if kept else min(self.clients, self.simulation.rounds * self.cohort)
        actor = facts.calls.process_bytes + facts.memory.data + ACTOR_CLIENT_BYTES * self.clients
        actor += OWN_CLIENT_BYTES * trained / self.actors
        # Neighbours' rows arrive in turns, each of which brings at most as many bytes as the actor has itself.
        own = facts.round.mixed_bytes * self.clients / self.actors
        halo = min(self._gossip_mixing_costs(self.actors)[1] / self.actors, max(HALO, own))
        gpu = 0.0
        if self.cluster.worker.gpus:
            gpu = gpu_memory.CONTEXT + sizes.data + kept + max(training, facts.step_bytes)
        else:
            if not facts.calls.measured:  # measured actors had trained
                actor += training
            actor = kept + max(actor, facts.step_bytes)
        actor += 2 * halo  # what it sends, and what it gets
        if self.has_sharded_aggregation:
            actor += 3 * self.cohort * facts.round.client_bytes / self.actors  # sent, received and sorted
        head = self._head_memory_bytes()
        beside = sizes.data + RAY_NODE_BYTES if self.cluster.head else head
        return MemoryNeeds(actor, gpu, self.per_node * actor + beside, head)

    def _head_memory_bytes(self) -> float:
        facts = self.facts
        shared_model = 4 * facts.parameters
        answers = facts.round.sum_bytes * (1 if self.layout.has_sliced_transfers else self.actors)
        answers += facts.round.client_bytes * (1 if self.has_sharded_aggregation else self.cohort)
        if not self.simulation.rule.waits:  # the model that each client at work began from, and its update
            answers += 2 * shared_model * self.cohort
        data = 2 * self.sizes.data  # the object store has it, too
        server = self.sizes.server + HEAD_VECTORS * shared_model + HEAD_CLIENT_BYTES * self.clients
        return facts.calls.process_bytes + RAY_HEAD_BYTES + data + server + answers

    def _resource_utilisation(self, cost: RoundCost, memory: MemoryNeeds) -> dict[str, float]:
        worker = self.cluster.worker
        head = self.cluster.head
        rows = self.facts.round.client_bytes
        busy = {
            "training on the actors": cost.training_s / cost.seconds,
            "network of the head": cost.head_network_s / cost.seconds,
            "network of the workers": cost.node_network_s / cost.seconds,
            "the coordinator's processor": cost.coordinator_s / cost.seconds,
            "calls to actors": cost.calls_s / cost.seconds,
            "memory of a node": memory.node_bytes / (worker.memory_gb * 1e9),
        }
        if worker.gpus:
            sharing = math.ceil(self.per_node / worker.gpus)
            busy["memory of a GPU"] = sharing * memory.gpu_bytes / (worker.gpu_memory_gb * 1e9)
        if rows >= 4 * self.facts.parameters and not self.has_sharded_aggregation:
            busy["memory for rows in one place"] = self.cohort * rows / ROWS_LIMIT
        if head:
            busy["memory of the head"] = memory.head_bytes / (head.memory_gb * 1e9)
        return busy

    def notes_on_rounds(self) -> list[str]:
        """How the measured rounds differ from whole ones of all clients."""
        notes = [f"Measured on {self.facts.shortened}, and multiplied."] if self.facts.shortened else []
        if not self.simulation.rule.waits:
            notes.append(
                f"A round is one update of the server; clients train in groups of about {self.together:,}."
            )
        return notes

    def notes(self) -> list[str]:
        """What the numbers rest on, what they leave out, and advice."""
        facts = self.facts
        cluster = self.cluster
        worker = self.cluster.worker
        head = self.cluster.head
        notes = [
            "Not included: probes, checkpoints, stop rules, lost machines and other users of the cluster."
        ]
        if worker.gpus and facts.device == "cpu":
            notes.append(
                f"No GPU was measured: one GPU is taken to be {self.speed:g} times as fast as one core of "
                f"{facts.processor}. Calibrate on a machine with such a GPU, or set --speed."
            )
        elif self.speed == 1.0 and head:
            notes.append(f"Nodes are taken to be as fast as {facts.processor}; set --speed if they are not.")
        if not facts.calls.measured:
            notes.append("Calls to actors were not measured (no Ray): their cost is assumed.")
        if cluster.most is not None and cluster.nodes > cluster.most:
            notes.append(
                f"The file allows {cluster.most} nodes of this type: raise max_workers for {cluster.nodes}."
            )
        if head:
            notes.append(
                f"Network {worker.gbits:g} Gbit/s of the nodes ({worker.source}), {head.gbits:g} Gbit/s of the head "
                f"({head.source})."
            )
        given = self.simulation.execution.block
        if idle := idle_actor_advice(self.together, self.block, self.device, self.actors, given):
            notes.append(idle)
        store = STORE_SHARE * 1e9 * min(machine.memory_gb for machine in (worker, head) if machine)
        if self.sizes.data > store:
            notes.append(
                f"The data set ({format_data_size(8 * self.sizes.data)}) is larger than Ray's object store "
                f"({format_data_size(8 * store)}, {STORE_SHARE:.0%} of a machine's memory), "
                "which keeps the rest on the disk "
                "and reads it slowly. Use machines with more memory, or a larger object_store_memory."
            )
        if self.has_per_client_server_work and self.cohort > facts.cohort:
            notes.append(
                "The coordinator is taken to need as long for each client as here. Krum and complete graphs need "
                "longer: their work grows with the square of the clients."
            )
        return notes


def _network_bytes_per_second(machine: Machine) -> float:
    """Bytes a second that a machine's network carries each way."""
    return machine.gbits * 1e9 / 8


def raise_if_memory_short(prediction: Forecast) -> None:
    """Raise an error if memory does not suffice.

    Raises:
        ConfigError: with what is too small.
    """
    for name, share in prediction.full.items():
        raise ConfigError(
            f"{prediction.clients:,} clients do not fit: {name} would be {share:.0%} full. Use fewer --clients, a "
            "smaller cohort or batch, more nodes where clients keep rows, or machines with more memory."
        )


def forecast_as_json(prediction: Forecast) -> dict[str, Any]:
    """Return the prediction as plain data; names hold the units."""
    return asdict(prediction) | {"first": prediction.first, "fits": not prediction.full}


def rows(prediction: Forecast) -> list[tuple[str, str]]:
    """Return the prediction as lines of a table."""
    p = prediction
    each = prediction.round
    used = prediction.memory
    size = lambda value: format_data_size(8 * value)
    parts = {
        "training": each.training_s,
        "network": each.head_network_s + each.node_network_s,
        "coordinator": each.coordinator_s,
        "calls": each.calls_s,
    }
    spent = ", ".join(f"{name} {duration(seconds)}" for name, seconds in parts.items())
    gpu = f", {size(used.gpu_bytes)} on its GPU" if used.gpu_bytes else ""
    return [
        ("actors", f"{p.actors:,}" + (f", {p.idle:,} without work" if p.idle else "")),
        ("clients", f"{p.clients:,}, {p.cohort:,} a round in {p.blocks:,} block{'s' * (p.blocks > 1)}"),
        ("a round", f"{duration(p.round_s)}: {spent}"),
        ("an evaluation", duration(p.evaluation_s)),
        ("in all", duration(p.total_s)),
        ("memory per actor", size(used.actor_bytes) + gpu),
        ("memory per node", f"{size(used.node_bytes)}; coordinator's machine {size(used.head_bytes)}"),
        ("traffic of the head", f"{size(each.down_bytes)} out, {size(each.up_bytes)} in a round"),
        ("traffic of a node", f"{size(each.node_down_bytes)} in, {size(each.node_up_bytes)} out a round"),
        ("saturates first", f"{p.first} ({p.busy[p.first]:.0%})"),
    ]
