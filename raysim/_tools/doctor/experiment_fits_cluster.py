"""Checks whether an experiment's actors fit on a cluster, with a rough estimate of their memory."""

from __future__ import annotations

import bisect
import contextlib
import functools
import math
import warnings
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from raysim._actors.cluster.bundles import actor_bundles, actors_per_bundle, bundles_per_node, process_bundle
from raysim._core.interfaces import DataError
from raysim._core.placement import MOST_ACTORS, Placement
from raysim._core.plugin import ConfigError
from raysim._report.column_formatting import format_count
from raysim._tools.doctor.diagnosis import GB, Diagnosis, run_check

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

_MODELS = 4  # models outside the block: the received model, the sum, and temporaries

_WAITS = "The run will wait for other work to end (placement.wait)."


def examine(simulation: Simulation, found: dict[str, Any]) -> list[Diagnosis]:
    """Check an experiment against a cluster.

    Args:
        simulation: the experiment.
        found: result of ``raysim._actors.cluster.node_survey``.
    """
    needed = functools.cache(lambda: need(simulation))
    findings = [
        run_check(lambda: placement(simulation, found), "placement"),
        run_check(lambda: memory(simulation, found, needed), "memory per actor"),
    ]
    return (
        findings
        if findings[1].level == "problem"
        else [*findings, *_check_actor_utilisation(simulation, needed)]
    )


def _check_actor_utilisation(simulation: Simulation, needed: Callable[[], Need]) -> Iterator[Diagnosis]:
    """Find actors that will have no work, or take turns on a GPU."""
    from raysim._coordinator.preparation.choose_device import gpu_sharing_advice

    with contextlib.suppress(ConfigError, DataError):  # the data may exist only on the cluster
        for text in filter(None, (needed().idle, gpu_sharing_advice(simulation.placement))):
            what, _, advice = text.partition(". ")
            yield Diagnosis("warning", "work of actors", what, advice)


def placement(simulation: Simulation, found: dict[str, Any]) -> Diagnosis:
    """Check whether all actors fit: now, after other work has ended, or after nodes have been added."""
    place = simulation.placement
    if place.actors == 0:
        return _check_single_process_fit(place, found)
    wanted = actor_bundles(place)
    share = min(place.actors, actors_per_bundle(place))
    each = f"{place.cpus_per_actor:g} CPU" + (
        f" and {place.gpus_per_actor:g} GPU" if place.gpus_per_actor else ""
    )
    room, free = (
        _count_fitting_actors([node[kind] for node in found["nodes"]], place) for kind in ("has", "free")
    )
    what = (
        f"{format_count(place.actors, 'actor')} of {each}: the cluster has room for {room} ({free} free now)"
    )
    if free >= place.actors:
        return Diagnosis("ok", "placement", what)
    if room >= place.actors:
        return Diagnosis("warning", "placement", what, _WAITS)
    most = room + share * to_come(found, wanted[0])
    if most >= place.actors:
        return Diagnosis("ok", "placement", f"{what}, and for {most} after the autoscaler has added nodes")
    advice = f"Use at most {format_count(most, 'actor')}" + (
        ", or smaller fractions." if most else ", or smaller ones."
    )
    if place.gpus_per_actor and not any(node["has"].get("GPU") for node in found["nodes"]) and not most:
        advice = "Leave gpus_per_actor at 0 to run on CPUs, or join a cluster with GPUs."
    return Diagnosis("problem", "placement", what, advice)


def _count_fitting_actors(nodes: list[dict[str, float]], place: Placement) -> int:
    """Return the largest number of such actors whose bundles fit on these nodes."""
    from raysim._actors.cluster import capacity, unreserved_placement

    too_many = lambda actors: not capacity.holds(nodes, actor_bundles(replace(place, actors=actors)))
    most = min(MOST_ACTORS, sum(unreserved_placement.count_actors_in_bundle(node, place) for node in nodes))
    return bisect.bisect_left(range(1, most + 1), True, key=too_many)


def _check_single_process_fit(place: Placement, found: dict[str, Any]) -> Diagnosis:
    """Check whether a node has room for a run without actors, as ``reserve_single_process`` needs it."""
    bundle = process_bundle(place)
    needs = ", ".join(f"{amount:g} {kind}" for kind, amount in bundle.items())
    what = f"no actors: the run needs {needs} on one node"
    has, free = (
        any(bundles_per_node(bundle, node[kind]) for node in found["nodes"]) for kind in ("has", "free")
    )
    if free:
        return Diagnosis("ok", "placement", what)
    if has:
        return Diagnosis("warning", "placement", f"{what}, which is in use now", _WAITS)
    if to_come(found, bundle):
        return Diagnosis("ok", "placement", f"{what}, which the autoscaler can add")
    advice = "Set placement.actors to 1 or more, use fewer placement.threads, or add a node."
    return Diagnosis("problem", "placement", f"{what}, and no node has that", advice)


def to_come(found: dict[str, Any], bundle: dict[str, float]) -> int:
    """Return how many bundles fit on nodes that the autoscaler may still add, largest types first."""
    limits = found["autoscaler"]
    if limits is None:
        return 0
    workers = [node["has"] for node in found["nodes"] if not node["head"]]
    left = math.inf if limits["max"] is None else limits["max"] - len(workers)
    bundles = 0
    for kind in sorted(
        limits["types"].values(), key=lambda kind: -bundles_per_node(bundle, kind["resources"])
    ):
        existing = sum(_matches_node_type(has, kind["resources"]) for has in workers)
        number = max(0, min(kind["max"] - existing, left))
        bundles = bundles + int(number) * bundles_per_node(bundle, kind["resources"])
        left = left - number
    return bundles


def _matches_node_type(has: dict[str, float], kind: dict[str, float]) -> bool:
    """Guess from its resources whether a node is of a type; nodes do not report it."""
    return all(has.get(name, 0) == kind.get(name, 0) for name in ("CPU", "GPU"))


@dataclass(frozen=True)
class Need:
    """A rough estimate of the memory of an experiment's client actors, in bytes.

    Args:
        text: the calculation, in words.
        process: memory of an idle actor.
        work: memory of the block that an actor trains.
        data: memory of the data set: per actor on GPUs, per node on CPUs.
        idle: advice if some actors have no work.
        least: memory for a single client, the minimum that an actor on a GPU needs.
        guessed: what an actor may take besides: rows of rules and transforms, updates, and frozen parameters.
    """

    text: str
    process: float
    work: float
    data: float
    idle: str = ""
    least: float = 0.0
    guessed: float = 0.0


def need(simulation: Simulation) -> Need:
    """Estimate the memory from the experiment's sizes and the largest block that any backend takes."""
    from raysim._clients.backend_choice import choose_execution
    from raysim._clients.backends.block_size import count_work_shares, idle_actor_advice
    from raysim._clients.client_blocks import number_of_blocks
    from raysim._clients.hardware import gpu_memory
    from raysim._clients.hardware.memory_estimate import expected_distinct_clients
    from raysim._clients.neural_network.buffers_and_frozen_weights import ExtraStateTensors
    from raysim._clients.neural_network.functional_call import NetworkFacts, NetworkFunction
    from raysim._coordinator.preparation.memory_sizes import PROCESS, estimate_byte_sizes
    from raysim._coordinator.prepare import prepare
    from raysim._core.client_kinds import ModelWithKinds
    from raysim.rules.asynchronous import max_parallel_clients

    sim = simulation
    dataset, shards = sim.load()
    facts = NetworkFacts(state=ExtraStateTensors())  # which has no limits on layers
    network = NetworkFunction(sim.initial_model(dataset), dataset.loss, facts=facts)
    sizes = estimate_byte_sizes(sim, network, dataset)
    own_model = sizes.model
    if isinstance(sim.model, ModelWithKinds):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # the check of the backend reports them
            kinds = prepare(sim.replaced(placement=Placement(device="cpu"))).kinds
        assert kinds is not None
        sizes = sizes.adjusted_for_client_kinds(kinds)
        own_model *= float(kinds.holders().mean()) / shards.number
    device = "cuda" if _uses_gpu(sim.placement) else "cpu"
    cohort = sim.cohort_size(shards.number)
    actors = sim.placement.actors
    hosts = max(1, actors)
    _, most = choose_execution(sim.execution, network, dataset, shards, sim.local, cohort, device, "fused")
    blocks = number_of_blocks(cohort, most, count_work_shares(device, actors, sim.execution.block))
    block = math.ceil(cohort / blocks)

    client_model = own_model if sim.rule.own_models else 0.0  # the one row that such a rule is sure to keep
    kept = shards.number * (sizes.kept_client + client_model)
    maybe_kept = expected_distinct_clients(shards.number, cohort, sim.rounds) * max(
        0.0, sizes.maybe_kept - client_model
    )
    copies = sizes.training_client / sizes.model
    text = f"{network.P:,} parameters x (block of {block} x {copies:.2g} copies + {_MODELS})"
    if kept:
        text += f" + state kept for {shards.number:,} clients"
    return Need(
        text,
        process=gpu_memory.CONTEXT if device == "cuda" else PROCESS,
        work=block * sizes.training_client + _MODELS * sizes.model + kept / hosts,
        data=sizes.data,
        idle=idle_actor_advice(
            max_parallel_clients(sim.rule, cohort),
            most,
            device,
            actors,
            sim.execution.block,
            work_N=sim.local.work_of(shards.sizes_N),
        ),
        least=sizes.training_client + sizes.kept_client + _MODELS * sizes.model,
        guessed=maybe_kept / hosts + block * sizes.model + sizes.frozen,
    )


def memory(
    simulation: Simulation, found: dict[str, Any], estimate: Callable[[], Need] | None = None
) -> Diagnosis:
    """Compare an actor's memory with its fraction of a GPU, or its share of a node.

    Args:
        simulation: the experiment.
        found: as for ``examine``.
        estimate: function that returns the memory needed; by default it is estimated here.
    """
    try:
        place, needed = simulation.placement, estimate() if estimate else need(simulation)
    except (ConfigError, DataError) as error:
        advice = (
            "The estimate needs the data on this machine. The run needs it on the cluster, at the same path."
        )
        return Diagnosis("warning", "memory per actor", f"cannot be estimated: {error}", advice)
    each = needed.process + needed.work
    if _uses_gpu(place):
        each += needed.data
    text = f"about {_size(each)} ({needed.text} = {_size(needed.work)}; data set {_size(needed.data)}"
    text += f"; {_size(needed.process)} for the process; activations are not counted)"
    text += f", and up to {_size(needed.guessed)} for updates, frozen layers and the state of rule and uplink"
    have, whose = _memory_per_actor(simulation, found, needed)
    if have is None:
        return Diagnosis("ok", "memory per actor", f"{text}; {whose}")
    if each + needed.guessed <= have:
        return _check_object_store(found, needed, f"{text}; available: {_size(have)} {whose}")
    text += f"; available: only {_size(have)} {whose}"
    if each <= have:
        advice = "It may not fit. raysim plan measures the state that clients keep."
        return Diagnosis("warning", "memory per actor", text, advice)
    if not _uses_gpu(place):
        advice = "Use a smaller execution.block or fewer actors per node."
        return Diagnosis("problem", "memory per actor", text, advice)
    if needed.process + needed.least > have:
        return Diagnosis(
            "problem", "memory per actor", text, "Use a smaller network or fewer actors per GPU."
        )
    advice = (
        "The run will be slower: it trains fewer clients at once, or sends batches from main memory. Each actor "
        "on a GPU has its own copy of the data, so fewer actors per GPU have more room."
    )
    return Diagnosis("warning", "memory per actor", text, advice)


def _memory_per_actor(
    simulation: Simulation, found: dict[str, Any], needed: Need
) -> tuple[float | None, str]:
    """The memory available to an actor, on the smallest node, and a description."""
    place = simulation.placement
    if _uses_gpu(place):
        sees = [
            g["total"] if g["free"] is None else g["free"] for n in found["nodes"] for g in n.get("gpus", [])
        ]
        if not sees:
            return None, "the memory of the GPUs is unknown"
        share = place.gpus_per_actor or 1.0
        number = actors_per_bundle(place)
        return min(sees) / number, f"on {share:g} GPU, free now"
    bundle = {"CPU": place.cpus_per_actor}
    rooms = []
    for node in found["nodes"]:
        actors = min(max(1, place.actors), bundles_per_node(bundle, node["has"]))
        if actors:
            rooms.append(node["has"].get("memory", 0) / actors)  # without the object store
    if not rooms:
        return None, "no node has CPUs for an actor"
    return min(rooms), "of a node's memory, if it holds as many actors as fit"


def _check_object_store(found: dict[str, Any], needed: Need, what: str) -> Diagnosis:
    """Report that memory suffices, or warn if the data set does not fit into the object store."""
    stores = [node["has"].get("object_store_memory", 0.0) for node in found["nodes"]]
    if needed.data <= min(stores, default=0.0):
        return Diagnosis("ok", "memory per actor", what)
    what += f"; but the data set is larger than an object store of {_size(min(stores, default=0.0))}"
    advice = "Ray would keep it on the disk, which is slow. Start Ray on that node with a larger --object-store-memory."
    return Diagnosis("warning", "memory per actor", what, advice)


def _uses_gpu(place: Placement) -> bool:
    """True if clients compute on a GPU, in actors or in the run's own process."""
    return place.gpus_per_actor > 0 or (place.actors == 0 and place.device == "cuda")


def _size(bytes: float) -> str:
    return f"{bytes / GB:.1f} GB" if bytes >= GB / 10 else f"{bytes / 1e6:.1f} MB"
