"""Measure a few rounds of an experiment on this machine.

``calibrate`` runs some rounds in this process and, with Ray, on a few client actors. Long rounds are shortened first
(``shortened_runs.py``). The result, a ``Calibration``, can be kept in a file.
"""

from __future__ import annotations

import json
import math
import os
import time
from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import asdict, dataclass, fields, is_dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from pydantic import TypeAdapter
from torch import Tensor

from raysim._actors.column_slices import array_sample_key
from raysim._clients.backends.block_size import GPU_BLOCK
from raysim._clients.broadcast_table import Table
from raysim._clients.client_blocks import number_of_blocks
from raysim._clients.datasets.evaluation_sets import chunks, targets_by_set
from raysim._clients.hardware import hardware_fingerprint
from raysim._clients.hardware.gpu_or_cpu_choice import count_ops_and_flops
from raysim._clients.hardware.memory_estimate import max_clients_at_once
from raysim._clients.hardware.threads import threads
from raysim._clients.neural_network.buffers_and_frozen_weights import ExtraStateTensors
from raysim._clients.rows.gossip_mixing import Mixing
from raysim._clients.rows.personal_layers import server_model_with_personal_mean
from raysim._clients.work_counts import FORWARD
from raysim._clients.worker import ClientWorker
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.preparation.memory_sizes import ByteSizes
from raysim._coordinator.prepare import PreparedExperiment
from raysim._coordinator.restart_on_changed_buffers import retry_on_new_shared_state
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._exchange.channel.requests_and_replies import Exchange, Partial
from raysim._experiment.migrations import digested_experiments
from raysim._experiment.storage import provenance
from raysim._experiment.storage.effects_of_field_changes import NO_NUMBER, Effect
from raysim._experiment.storage.result_matching import ExperimentRecord
from raysim._tools.planning.machine_specs import cores
from raysim._tools.planning.remove_budgets import without_budgets
from raysim._tools.planning.shortened_runs import BATCH, FewerTests, with_reduced_local_work
from raysim.selection.compatibility_checks import is_work_proportional_to_cohort

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

COHORT = 1000  # clients that are measured at most where a rule samples them
ACTORS = 4  # that are measured at most
MOST = 60  # rounds, and calls, that are measured at most
FLOPS = {"cpu": 2e10, "cuda": 2e13}  # of a measured round or evaluation; longer ones are shortened
RECENT = 4  # exchanges for which other nodes keep a vector
LONG_S = 2.0  # after so long a measurement no further one is needed

Clock = Callable[[], float]


@dataclass(frozen=True)
class MeanRoundMeasurement:
    """The mean of the measured rounds."""

    work_s: float = 0.0  # of all clients, in one process that has its core or GPU to itself
    coordinator_s: float = 0.0  # everything else
    exchanges: float = 0.0  # calls of the coordinator to its clients
    sent_bytes: float = 0.0  # to every actor
    sum_bytes: float = 0.0  # of sums over clients that come back
    client_bytes: float = 0.0  # that come back for each client
    fetched_bytes: float = 0.0  # of rows that the coordinator takes from single clients
    mixings: float = 0.0  # in which clients average with their neighbours
    mixed_bytes: float = 0.0  # from a client to each neighbour
    trained: float = 0.0  # clients in all exchanges
    examples: float = 0.0  # gradients of single examples, of all clients
    gradients: float = 0.0  # of batches, that a stack of clients computes one after the other
    repeated_bytes: float = (
        0.0  # those of ``sent_bytes`` that other nodes still have from an earlier exchange
    )
    held_bytes: float = 0.0  # of sums that come back only for an evaluation


@dataclass(frozen=True)
class ActorCallCosts:
    """What exchanges with client actors cost; the defaults are typical of Ray 2.60 on two cores."""

    measured: bool = False
    call_s: float = 0.8e-3  # for an exchange without work
    actor_s: float = 0.4e-3  # more for each actor in it
    start_s: float = 10.0  # until actors are ready
    slowdown: tuple[float, ...] = (1.0,)  # of work on 1, 2, ... busy actors, against one process
    process_bytes: float = 0.0  # of an actor, without its clients' rows


@dataclass(frozen=True)
class StoredBytes:
    """Bytes that data, clients and the server take."""

    data_client: float  # training examples of a client
    data: int  # test examples
    row: int  # kept by each client from round to round
    server: int


@dataclass(frozen=True)
class Calibration:
    """What was measured of an experiment on this machine."""

    experiment: str  # as text
    processor: str
    device: str  # "cpu" or "cuda"
    cores: int
    clients: int
    cohort: int
    parameters: int
    row_floats: int  # parameters and optimiser state of a client
    steps: int  # of the client that takes most
    largest: float  # work of the largest client over the mean
    round: MeanRoundMeasurement
    evaluation_s: float
    chunks: int  # of the test set, which actors share
    calls: ActorCallCosts
    memory: StoredBytes
    form: str = "inplace"
    threads: int | None = None  # an earlier release did not record them
    most: int = GPU_BLOCK  # clients whose outputs fit into memory at once
    operations: int = 0  # that the network starts in a forward pass; an earlier release did not count them
    flops: int = 0  # of a forward pass, for one example
    tests: int = 0  # examples of the test set
    shortened: str = ""  # what was measured in place of whole rounds
    step_bytes: float = 0.0  # that a client's whole step takes at least, if that is much
    counted: ByteSizes | None = None  # an earlier release did not record them
    batch: int | None = None  # the most examples in a client's step; likewise

    def sizes(self, clients: int) -> ByteSizes:
        """Return the experiment's sizes with so many clients. What was measured replaces what was counted."""
        model = 4.0 * self.parameters
        counted = self.counted or ByteSizes(model, training_client=4.0 * self.row_floats + model)
        return replace(
            counted,
            kept_client=self.memory.row,
            maybe_kept=0.0,
            server=self.memory.server,
            data=self.memory.data_client * clients + self.memory.data,
        )

    @property
    def together(self) -> float:
        """Mean number of clients in a measured exchange."""
        return self.round.trained / self.round.exchanges if self.round.trained else self.cohort

    def count_parallel_clients(self, simulation: Simulation, cohort: int) -> int:
        """Return how many clients of a cohort train side by side.

        A buffer has its own size. Where single clients arrive, those at work may be trained together ahead of time.
        """
        if simulation.rule.waits:
            return cohort
        ahead = getattr(simulation.rule, "arrivals", 1) == 1 and self.together > 1
        return max(1, min(cohort, round(self.together * (cohort / self.cohort if ahead else 1))))

    def save(self, file: Path) -> None:
        """Write the calibration as JSON."""
        try:
            file.write_text(json.dumps(asdict(self), indent=1))
        except OSError as error:
            raise ConfigError(f"The calibration cannot be written to {file}: {error.strerror}.") from None

    @classmethod
    def read(cls, file: Path, simulation: Simulation) -> Calibration:
        """Read an experiment's calibration, written by this release or an earlier one.

        Raises:
            ConfigError: the file holds none, or that of another experiment.
        """
        try:
            tree = digested_experiments.upgrade_calibration(json.loads(file.read_text()), simulation.local)
            found = TypeAdapter(cls).validate_python(tree)
        except (OSError, ValueError, TypeError, KeyError) as error:
            reason = getattr(error, "strerror", None) or "it is not a file that `raysim plan` wrote"
            raise ConfigError(
                f"The calibration {file} cannot be read: {reason}. Remove it to calibrate again."
            ) from None
        if change := found._describe_invalidating_change(simulation, file):
            raise ConfigError(
                f"The calibration {file} is of another experiment: {change}. Name another file, or remove it to "
                "calibrate again."
            )
        return found

    def _describe_invalidating_change(self, simulation: Simulation, file: Path) -> str:
        """Describe the first change to the experiment that invalidates this calibration; empty if there is none."""
        if digested_experiments.is_digest(self.experiment):
            same = self.experiment in digested_experiments.calibration_digests(simulation)
            return "" if same else "data, clients, model, training, rule or channel differ"
        record = ExperimentRecord.from_yaml(self.experiment, file).with_header_fingerprints(self.experiment)
        for change in record.differences(simulation, NO_NUMBER | Effect.END | Effect.MEASURING):
            is_other_size = change.path == "cohort" and None not in (change.was, change.now)
            if not is_other_size:
                return str(change)
        now = simulation.placement.threads or 1
        return (
            "" if self.threads in (None, now) else f"placement.threads was {self.threads}, and is {now} now"
        )


def calibrate(
    simulation: Simulation,
    *,
    ray: bool = True,
    actors: int | None = None,
    rounds: int = 2,
    seconds: float = 1.0,
    tell: Callable[[str], None] = lambda _: None,
    clock: Clock = time.perf_counter,
) -> Calibration:
    """Measure an experiment on this machine.

    Args:
        simulation: the experiment; its placement does not matter.
        ray: also measure client actors; otherwise their cost is assumed.
        actors: number of these; one for each core, at most 4, if not given.
        rounds: rounds to measure after the first one, at least.
        seconds: measure more rounds until so much time has passed.
        tell: called with a line about each step.
        clock: times the work in this process; ``time.process_time`` leaves out other programs, for one thread.

    Raises:
        ConfigError: the experiment cannot be built, or diverges.
    """
    calls = ActorCallCosts(process_bytes=private_memory_bytes())
    cuda = torch.cuda.is_available() and simulation.placement.device != "cpu"
    cohort = simulation.cohort
    if isinstance(cohort, int) and is_work_proportional_to_cohort(simulation.selection):
        cohort = min(cohort, COHORT)
    last = max(rounds, MOST) + 2 if simulation.rule.waits else 10**8
    measured = without_budgets(simulation).replaced(
        placement=Placement(threads=simulation.placement.process_cpus, device="cuda" if cuda else "cpu"),
        cohort=cohort,
        rounds=last,
        evaluate_every=last,
        checkpoint_every=0,
    )

    def attempt(state: ExtraStateTensors) -> Calibration:
        with threads(measured.placement.threads):
            tell("calibrating: rounds in this process")
            plain = start_standalone_coordinator(measured, found=state)
            whole = plain.prepared
            launches, flops = count_ops_and_flops(whole.network, whole.setup.dataset)
            if (short := _shorten_rounds(whole, flops)) is not measured:
                plain = start_standalone_coordinator(short, found=state)
            assert isinstance(plain.worker_group, LocalWorkerGroup)
            worker_group = _Meter(plain.worker_group, clock)
            run = Coordinator(plain.prepared, worker_group, plain.log)
            run.begin()
            number, round_s = time_rounds(run, rounds, seconds, worker_group.total.clear, clock)
            each = MeanRoundMeasurement(
                **{name: value / number for name, value in worker_group.total.items()}
            )
            each = replace(each, coordinator_s=max(0.0, round_s - each.work_s))
            found = _build_calibration(simulation, run, worker_group, each, calls)
        if ray:
            tell("calibrating: rounds on client actors")
            found = replace(
                found, calls=_measure_actor_call_costs(short, state, found, actors, rounds, seconds)
            )
        return replace(
            _scale_to_full(found, run.prepared, whole),
            operations=launches,
            flops=flops,
            step_bytes=whole.least_step,
            counted=whole.sizes,
        )

    return retry_on_new_shared_state(attempt)


def _shorten_rounds(prepared: PreparedExperiment, flops: int) -> Simulation:
    """The experiment with rounds and evaluations of about ``FLOPS``; itself if they take less than twice that."""
    short = prepared.simulation
    most = FLOPS[prepared.device]
    sizes_N = prepared.shards.sizes_N
    if not short.rule.waits and not short.rule.everyone and prepared.cohort > COHORT:
        short = short.replaced(cohort=COHORT)
    factor = 3 * flops * short.cohort_size(len(sizes_N)) * float(short.local.work_of(sizes_N).mean()) / most
    if factor > 2 and not short.local.train:  # a function decides on its own work
        short = with_reduced_local_work(short, sizes_N, factor)
    reads_tests = not prepared.network.facts.uncalled and short.evaluation.function is None
    if flops * _count_test_examples(prepared) > 2 * most and reads_tests:
        fewer = FewerTests(short.data, max(BATCH, int(most / flops)))
        short = short.replaced(data=fewer, evaluation=replace(short.evaluation, test_sets=()))
    if short is prepared.simulation or prepared.local.is_own or short.local.privacy:
        return short
    return short.replaced(
        execution=replace(short.execution, form=prepared.backend)
    )  # "auto" depends on the work


def _count_test_examples(prepared: PreparedExperiment) -> int:
    return sum(map(len, targets_by_set(prepared.setup.dataset).values()))


def _count_evaluation_chunks(prepared: PreparedExperiment) -> int:
    if prepared.simulation.evaluation.function is not None:  # one actor calls it
        return 1
    return sum(
        len(chunks(prepared.setup.dataset, prepared.shards, part))
        for part in targets_by_set(prepared.setup.dataset)
    )


def _scale_to_full(found: Calibration, short: PreparedExperiment, whole: PreparedExperiment) -> Calibration:
    """Scale a calibration on shortened rounds up to full ones. The cohort stays; predictions scale to any other."""
    if short is whole:
        return found
    work_N, short_N = (r.simulation.local.work_of(r.shards.sizes_N) - 1 for r in (whole, short))
    steps = _max_local_steps(whole)
    tests = _count_test_examples(whole)
    work = float(work_N.sum() / max(1, short_N.sum()))
    scale = tests / found.tests
    each = found.round
    memory = found.memory
    sizes = {
        "clients a round": (short.cohort, whole.cohort),
        "steps": (found.steps, steps),
        "examples a step": (_effective_batch_size(short), _effective_batch_size(whole)),
        "test examples": (found.tests, tests),
    }
    return replace(
        found,
        steps=steps,
        largest=float((work_N + 1).max() / (work_N + 1).mean()),
        round=replace(
            each,
            work_s=each.work_s * work,
            examples=each.examples * work,
            gradients=each.gradients * steps / max(1, found.steps),
        ),
        evaluation_s=found.evaluation_s * scale,
        chunks=_count_evaluation_chunks(whole),
        memory=replace(
            memory,
            data_client=memory.data_client
            * _count_training_examples(whole)
            / _count_training_examples(short),
            data=round(memory.data * scale),
        ),
        most=max_clients_at_once(
            whole.setup.dataset, whole.simulation.local, whole.shards.sizes_N, whole.device
        ),
        tests=tests,
        shortened=", ".join(f"{a:,} of {b:,} {name}" for name, (a, b) in sizes.items() if a < b),
    )


def _max_local_steps(prepared: PreparedExperiment) -> int:
    return int(prepared.simulation.local.steps_of(prepared.shards.sizes_N).max(initial=0))


def _effective_batch_size(prepared: PreparedExperiment) -> int:
    size = int(prepared.shards.sizes_N.max())
    return min(size, prepared.simulation.local.examples_per_step or size)


def _count_training_examples(prepared: PreparedExperiment) -> int:
    return len(prepared.setup.dataset.y_train)


class _Meter(LocalWorkerGroup):
    """All clients in this process; adds up what exchanges take and what would travel between machines."""

    counts_traffic = True

    def __init__(self, worker_group: LocalWorkerGroup, clock: Clock) -> None:
        self.worker = worker_group.worker
        self.setup = worker_group.setup
        self.clock = clock
        self.total: dict[str, float] = {}
        self._recent: deque[set[Hashable]] = deque(maxlen=RECENT)

    def _record_exchange(self, begin: float, **more: float) -> None:
        if self.worker.device.type == "cuda":
            torch.cuda.synchronize()
        for name, value in {"work_s": self.clock() - begin, "exchanges": 1, **more}.items():
            self.total[name] = self.total.get(name, 0.0) + value

    def exchange(self, exchange: Exchange) -> list[Partial]:
        begin = self.clock()
        partials = super().exchange(exchange)
        if exchange.collect is not None:  # counted as held, since only an evaluation needs it
            return partials
        (found,) = partials
        number = len(exchange.plan.ids_C)
        back = _nbytes((found.rows, found.reports, found.bits_C)) / number
        sent = _nbytes((exchange.function, exchange.values))
        sums = _nbytes(found.nodes)
        counted = self._count_gradients(exchange, found)
        counted["held_bytes"] = _nbytes(self.worker.held.get(exchange.hold.ticket)) if exchange.hold else 0
        counted["repeated_bytes"] = self._count_resent_bytes(exchange)
        self._record_exchange(
            begin, sent_bytes=sent, sum_bytes=sums, client_bytes=back, trained=number, **counted
        )
        return partials

    def _count_resent_bytes(self, exchange: Exchange) -> int:
        """Return the bytes of the vectors that one of the last exchanges has sent too."""
        vectors = [value for value in exchange.values if isinstance(value, Tensor)]
        vectors += [row for value in exchange.values if isinstance(value, Table) for row in value.rows]
        sizes = {array_sample_key(x.numpy(force=True)): x.nbytes for x in vectors if x.dtype == torch.float32}
        known = set().union(*self._recent)
        self._recent.append(set(sizes))
        return sum(size for key, size in sizes.items() if key in known)

    def _count_gradients(self, exchange: Exchange, found: Partial) -> dict[str, float]:
        """Count an exchange's per-example gradients, and the batch gradients that run one after the other."""
        local = self.setup.local
        work = found.work
        sizes_C = self.setup.shards.sizes_N[exchange.plan.ids_C]
        batches_C = work.rounds * exchange.plan.steps_C(local, sizes_C) + sum(work.steps)
        if local.optimizer.searches:
            batches_C = batches_C + FORWARD * np.asarray(found.reports.get("evaluations", 0.0))
        batch_C = np.minimum(sizes_C, local.examples_per_step or sizes_C)
        examples = float((batches_C * batch_C + work.passes * sizes_C).sum())
        for extra in work.extra:
            steps_C, examples_C = extra.batch_and_example_counts(sizes_C, local.examples_per_step)
            batches_C = batches_C + extra.gradients * steps_C
            examples += extra.gradients * float(examples_C.sum())
        each_C = -(-batch_C // (local.batch_size or np.maximum(batch_C, 1)))  # batches in a step
        return {"examples": examples, "gradients": float((batches_C * each_C).max()) + work.passes}

    def mix(self, name: str, mixing: Mixing) -> int:
        begin = self.clock()
        width = super().mix(name, mixing)
        self._record_exchange(begin, mixings=1, mixed_bytes=4 * width)
        return width

    def fetch(self, name: str, ids: np.ndarray) -> Tensor:
        begin = self.clock()
        rows = super().fetch(name, ids)
        self._record_exchange(begin, fetched_bytes=rows.nbytes)
        return rows


def _nbytes(value: Any) -> int:
    """Bytes of all arrays inside a value."""
    if isinstance(value, (Tensor, np.ndarray)):
        return value.nbytes
    if isinstance(value, dict):
        value = list(value.values())
    elif is_dataclass(value) and not isinstance(value, type):
        value = [getattr(value, f.name) for f in fields(value)]
    return sum(map(_nbytes, value)) if isinstance(value, (tuple, list)) else 0


def time_rounds(
    run: Coordinator,
    rounds: int,
    seconds: float,
    warm: Callable[[], object] = lambda: None,
    clock: Clock = time.perf_counter,
) -> tuple[int, float]:
    """Run some rounds, and return their number and mean seconds.

    Args:
        run: a run that has begun.
        rounds: least number of rounds, unless they are long; of an asynchronous rule, turns of the whole cohort.
        seconds: run more until so much time has passed.
        warm: called after the first round, which prepares what later ones use and is not counted.
        clock: returns the time in seconds.
    """
    run.digests = None  # they would make the first rounds unlike the others
    rule = run.simulation.rule
    turn = 1 if rule.waits else math.ceil(run.prepared.cohort / getattr(rule, "arrivals", 1))
    _run_rounds_or_raise(run, 1)
    warm()
    ahead = lambda: len(flight.rows) if (flight := run.server.state.flight) else 0
    begin = clock()
    first = run.server.round
    held = ahead()
    turns = 0
    spent = 0.0
    while (turns < rounds and spent < LONG_S) or (turns * turn < MOST and spent < seconds):
        _run_rounds_or_raise(run, turn)
        turns = turns + 1
        spent = clock() - begin
    # Clients may be trained ahead of time, many at once. End with as many updates waiting as at the start.
    for _ in range(turn):
        if ahead() >= held:
            break
        _run_rounds_or_raise(run, 1)
    number = run.server.round - first
    return number, (clock() - begin) / number


def _run_rounds_or_raise(run: Coordinator, rounds: int) -> None:
    outcome = run.run(rounds)
    if outcome.status == "diverged":
        raise ConfigError(
            f"The experiment diverged in round {run.server.round + 1} of its calibration, so there is nothing to "
            "predict. Use a smaller learning rate."
        )
    if run.ending.reason:
        raise ConfigError(
            f"The experiment ended in round {run.server.round} of its calibration: {run.ending.reason}"
        )


def _evaluate_global_model(run: Coordinator, worker_group: _Meter, parts: list[str]) -> None:
    """Measure the global model on the test sets, as the run would."""
    if run.simulation.evaluation.function is not None:
        run.evaluator.of_server(run.server)
    elif not run.prepared.network.facts.uncalled:
        for part in parts:
            worker_group.evaluate(server_model_with_personal_mean(run.server), part)
    else:
        return
    run.evaluator.of_kinds(run.server)


def _client_state_bytes(worker: ClientWorker) -> int:
    """Bytes of the rows that a client keeps, on average over the kinds of client."""
    of = lambda rows: sum(kept[0].nbytes * (1 + rows.has_spare(name)) for name, kept in rows.tensors.items())
    if worker.kinds is None:
        return of(worker.rows)
    each = [of(worker.of_kind(g).rows) for g in range(len(worker.kinds))]
    return round(np.average(each, weights=worker.kinds.clients_G))


def _build_calibration(
    simulation: Simulation,
    run: Coordinator,
    worker_group: _Meter,
    round: MeanRoundMeasurement,
    calls: ActorCallCosts,
) -> Calibration:
    prepared = run.prepared
    worker = worker_group.worker
    sizes_N = run.prepared.shards.sizes_N
    parts = list(targets_by_set(prepared.setup.dataset))
    data = worker.examples
    test = [array for part in parts for array in worker.measured.of(part)]
    work_N = prepared.simulation.local.work_of(sizes_N)
    return Calibration(
        experiment=provenance.experiment_text(simulation),
        processor=torch.cuda.get_device_name()
        if worker.device.type == "cuda"
        else hardware_fingerprint.processor(),
        device=worker.device.type,
        cores=cores(),
        clients=len(sizes_N),
        cohort=prepared.cohort,
        parameters=prepared.P,
        row_floats=prepared.row,
        steps=_max_local_steps(prepared),
        largest=float(work_N.max() / work_N.mean()),
        round=round,
        evaluation_s=_median_call_seconds(
            lambda: _evaluate_global_model(run, worker_group, parts), worker_group.clock
        ),
        chunks=max(1, _count_evaluation_chunks(prepared)),
        calls=calls,
        memory=StoredBytes(
            data_client=(data.x.nbytes + data.y.nbytes) / len(sizes_N),
            data=sum(array.nbytes for array in test),
            row=_client_state_bytes(worker),
            server=_nbytes((run.server.x_P, dict(run.server.state))),
        ),
        form=prepared.backend,
        threads=simulation.placement.threads or 1,
        most=max_clients_at_once(prepared.setup.dataset, prepared.simulation.local, sizes_N, prepared.device),
        tests=_count_test_examples(prepared),
        batch=min(int(sizes_N.max()), simulation.local.examples_per_step or int(sizes_N.max())),
    )


def _measure_actor_call_costs(
    measured: Simulation,
    state: ExtraStateTensors,
    found: Calibration,
    actors: int | None,
    rounds: int,
    seconds: float,
) -> ActorCallCosts:
    """Run the same rounds on client actors, and time calls without work."""
    number = actors or max(1, min(ACTORS, found.cores if found.device == "cpu" else 2))
    share = round(1 / number, 6) if found.device == "cuda" else 0.0
    place = replace(
        measured.placement,
        actors=number,
        cpus_per_actor=min(1.0, found.cores / number),
        gpus_per_actor=share,
        device="auto" if share else "cpu",
    )
    begin = time.perf_counter()
    run = start_standalone_coordinator(measured.replaced(placement=place), found=state)
    start_s = time.perf_counter() - begin
    worker_group: Any = run.worker_group
    try:
        run.begin()
        _, round_s = time_rounds(run, rounds, seconds)
        pids = lambda k: worker_group.pool.get([actor.pid.remote() for actor in worker_group.actors[:k]])
        one_s, all_s = (_median_call_seconds(lambda k=k: pids(k)) for k in (1, number))
        process_bytes = float(np.mean([private_memory_bytes(pid) for pid in pids(number)]))
        if found.device != "cuda":
            keeping = worker_group.pool.get(
                [actor.call.remote("rows.ids_with_rows") for actor in worker_group.actors]
            )
            process_bytes = max(0.0, process_bytes - found.memory.row * sum(map(len, keeping)) / number)
    finally:
        worker_group.close()
    actor_s = max(0.0, all_s - one_s) / (number - 1) if number > 1 else one_s / 2
    calls = ActorCallCosts(True, max(0.0, one_s - actor_s), actor_s, start_s, process_bytes=process_bytes)
    each = found.round
    together = found.count_parallel_clients(measured, found.cohort)
    blocks = number_of_blocks(together, run.prepared.block, run.prepared.shares)
    work_s = each.work_s * max(busiest_actor_share(blocks, number), found.largest / together)
    more_s = round_s - each.coordinator_s - work_s - each.exchanges * all_s
    if work_s < each.exchanges * all_s:  # too short to tell how fast actors compute
        return replace(calls, call_s=max(0.0, calls.call_s + more_s / each.exchanges))
    return replace(calls, slowdown=tuple(np.linspace(1.0, max(1.0, 1 + more_s / work_s), number).tolist()))


def busiest_actor_share(pieces: int, actors: int) -> float:
    """Return the busiest actor's share of equal pieces."""
    return math.ceil(pieces / actors) / pieces


def _median_call_seconds(call: Callable[[], Any], clock: Clock = time.perf_counter) -> float:
    """The median time of a call after a first one, which warms up; that one alone if it is long."""
    seconds: list[float] = []
    while sum(seconds) < LONG_S / 2 and (len(seconds) < 4 or (len(seconds) <= MOST and sum(seconds) < 0.3)):
        begin = clock()
        call()
        seconds.append(clock() - begin)
    return float(np.median(seconds[1:] or seconds))


def private_memory_bytes(pid: int | None = None) -> float:
    """Return the memory that a process shares with no other one (Linux; 0 elsewhere)."""
    try:
        lines = Path(f"/proc/{pid or os.getpid()}/smaps_rollup").read_text().splitlines()
    except OSError:
        return 0.0
    return 1024.0 * sum(int(line.split()[1]) for line in lines if line.startswith("Private_"))
