"""Chooses CPUs or GPUs, and the number of processes, for a sweep, a study or a search of regimes.

The choice is made once, from all of the work, so that runs which are compared train on the same kind of device.

A *stack* is a group of runs that train together as one vectorised batch. A ``Kind`` is a group of stacks with the same
sizes and code, of which only one has to be measured.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
import os
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from types import ModuleType
from typing import Any, Literal, NamedTuple

import torch

from raysim._actors.snapshot.side_effect_guard import user_objects_in_experiments
from raysim._clients.hardware import gpu_memory
from raysim._clients.hardware.clients_per_gpu_batch import ROOM
from raysim._clients.hardware.gpu_or_cpu_choice import CORES, RoundTimes, estimate_round_times
from raysim._clients.hardware.threads import usable_cores
from raysim._coordinator.invariants.check_rule_on_gpu import why_rule_may_fail_on_gpu
from raysim._coordinator.invariants.small_experiment import suppress_side_effects
from raysim._coordinator.preparation.choose_device import (
    has_usable_gpu,
    is_user_code_written_for_gpu,
    reason_to_avoid_gpu,
)
from raysim._coordinator.prepare import PreparedExperiment
from raysim._core.files.fsspec_storage import reason
from raysim._core.machine import portable_kernels
from raysim._core.machine.usable_cores import cores
from raysim._core.placement import IN_JOB, Placement
from raysim._core.user_code.variable_snapshot import Snapshot
from raysim._core.warning_categories import PerformanceWarning
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim._jobs import local_time_and_memory
from raysim._jobs.event_reporting import notify
from raysim._jobs.hardware_description import AS_PLACED, Hardware, runs_on_cluster_workers
from raysim._jobs.local_time_and_memory import (
    Kind,
    LocalCapacity,
    can_run_in_subprocess,
    estimate_local_capacity,
    group_runs_by_shape,
    prepare_and_measure_kinds,
)
from raysim._jobs.runner import PoolRunner
from raysim._report.column_formatting import format_count
from raysim.data import Arrays

MOST_PROCESSES = 200  # default limit on the processes of a job, as in Ray Tune; ``concurrent`` overrides it
MOST_SHARING = (
    4  # most processes per GPU; they take turns, so they only fill the gaps between kernel launches
)
MEASURED = 4096  # examples whose activations must fit into the GPU memory of a process during evaluation

_WORDS = {"cpu": "CPUs", "cuda": "GPUs"}


@dataclass(frozen=True)
class JobWorkload:
    """The workload of a job: its runs, and the settings that limit where they can train.

    Args:
        placement: the placement that all runs share.
        stacks: all runs, grouped into vectorised batches. They are read only if there is a GPU or several cores.
        runs: the most runs that can train at once; 0 if all have ended.
        route: "ray" if the runs need Ray, "tune" if Ray Tune places them, "process" if they must stay in this process,
            else "either".
        share: GPUs that the user gives each process; 0 for CPUs, None to choose.
        began_on: the device of the runs that have already ended, "cpu" or "cuda"; "" if there are none; "any" if each
            run chose its own device, as in sweeps of earlier releases.
        seeds: how many stacks a process holds at once.
        concurrent: the user's limit of processes, or of runs with client actors; None for as many as fit.
        reused: how many prepared experiments a process keeps for later runs.
        asks_at_once: True if all runs ask for resources at once, whatever the limit, as in population-based training.
        writes_to_url: True if the runs write to remote storage, whose settings may exist only in this process.
    """

    placement: Placement
    stacks: Iterable[Sequence[Simulation]]
    runs: int
    route: Literal["either", "ray", "tune", "process"] = "either"
    share: float | None = None
    began_on: str = ""
    seeds: int = 1
    concurrent: int | None = None
    reused: int = 1
    asks_at_once: bool = False
    writes_to_url: bool = False

    @staticmethod
    def merge_workloads(works: Sequence[JobWorkload]) -> JobWorkload:
        """Merge the workloads of searches with one placement. Settings that do not add up come from the first."""
        return replace(
            works[0],
            stacks=itertools.chain.from_iterable(work.stacks for work in works),
            runs=sum(work.runs for work in works),
            began_on=next((work.began_on for work in works if work.began_on), ""),
            concurrent=min((work.concurrent for work in works if work.concurrent), default=None),
            writes_to_url=any(work.writes_to_url for work in works),
        )

    @property
    def asks_for_gpus(self) -> bool:
        """True if the user has asked for GPUs, so that machines may be started for them."""
        return self.placement.device == "cuda" or bool(self.share or self.placement.gpus_per_actor)

    @property
    def limit(self) -> int:
        """The largest number of processes that the job may use."""
        return min(self.runs, self.concurrent or MOST_PROCESSES)

    @functools.cached_property
    def all_run_batches(self) -> list[Sequence[Simulation]]:
        """``stacks`` as a list, cached because ``stacks`` may be an iterator that can be read only once."""
        return list(self.stacks)

    @functools.cached_property
    def experiments(self) -> list[Simulation]:
        """The first experiment of each stack, without repetitions."""
        return list({id(stack[0]): stack[0] for stack in self.all_run_batches}.values())

    @functools.cached_property
    def user_program_components(self) -> dict[str, Any]:
        """The components that may read or change variables of the user's calling program."""
        return user_objects_in_experiments(self.experiments)

    @functools.cached_property
    def can_use_subprocesses(self) -> bool:
        """True if the job's settings allow it to train in several subprocesses on this machine."""
        most = min(self.limit, usable_cores())
        if most < 2 or self.route == "process" or self.placement.threads or self.writes_to_url:
            return False
        return len(self.all_run_batches) > 1 and all(map(can_run_in_subprocess, self.experiments))

    @functools.cached_property
    def capacity(self) -> LocalCapacity:
        """The job's estimated seconds on one core, and the number of processes that fit into this machine's memory.

        Measuring runs the user's code, so the variables of the user's program are restored afterwards.
        """
        most = min(self.limit, usable_cores())
        if self.can_use_subprocesses:
            with contextlib.suppress(Exception), suppress_side_effects(self._snapshot_user_variables()):
                return estimate_local_capacity(self.all_run_batches, most, self.reused)
        return LocalCapacity()

    @functools.cached_property
    def initial_local_processes(self) -> int:
        """The number of local worker processes that the job starts with; 0 if it starts in this process."""
        with contextlib.suppress(Exception):  # the user's objects may raise anything when they are inspected
            # Code with effects that cannot be undone, such as writing files, starts in this process. That shows
            # whether it also changes the variables of the program.
            if self.can_use_subprocesses and not self._snapshot_user_variables().lasting:
                return self.capacity.processes if self.capacity.seconds > local_time_and_memory.WORTH else 0
        return 0

    def _snapshot_user_variables(self) -> Snapshot:
        parts = (
            self.user_program_components.values()
        )  # arrays of examples are only read, so they need no copy
        return Snapshot([(part.loss, part.augment) if type(part) is Arrays else part for part in parts])

    def can_use_local_pool(self, hardware: Hardware) -> bool:
        """Return whether the job can train in several processes without Ray, on this hardware."""
        placement = self.placement
        if placement.actors or hardware.share or _needs_ray(self) or hardware.device_of(placement) == "cuda":
            return False
        return not (self.began_on == "any" and has_usable_gpu()) and self.can_use_subprocesses


class _AvailableGpus(NamedTuple):
    """The GPUs that a job can use.

    Args:
        number: the GPUs that are available now.
        cores_each: the smallest ratio of cores to GPUs on any node.
        possible: the GPUs that the cluster can grow to.
    """

    number: int
    cores_each: float = 1.0
    possible: float = 0


class _WorkEstimate(NamedTuple):
    """The estimated work of one ``Kind`` of stacks.

    Args:
        rounds: the total rounds of all its stacks.
        times: the seconds of one round on a core and on a GPU.
        chooses_gpu: True if one of its runs would choose a GPU outside a job.
        needs_gpu: True if the user's code may work only on a GPU.
    """

    rounds: float
    times: RoundTimes
    chooses_gpu: bool
    needs_gpu: bool


class _GpuFit(NamedTuple):
    """The result of trying the runs on a GPU.

    Args:
        obstacle: why the runs should not use the GPU; "" if they can.
        processes: how many of their processes fit into its memory.
    """

    obstacle: str = ""
    processes: int = 1


def choose_hardware(job: JobWorkload) -> Hardware:
    """Return the hardware for all runs of a job. With GPUs or on a cluster, report the choice and its limit.

    Raises:
        ConfigError: the cluster can never hold a run.
    """
    if not job.runs:
        return AS_PLACED
    hardware = _with_limit(job, _choose_device(job))
    device = hardware.device_of(job.placement)
    if job.began_on in _WORDS and job.began_on != device:
        text = (
            f"Earlier runs trained on {_WORDS[job.began_on]}, and the others train on {_WORDS[device]}, which round "
            "differently."
        )
        if job.asks_for_gpus or job.placement.device == "cpu" or job.share == 0:
            notify(text)
        else:
            warnings.warn(
                f"{text} To insist on GPUs, set placement.device=cuda.", PerformanceWarning, stacklevel=2
            )
    return hardware


def _choose_device(job: JobWorkload) -> Hardware:
    placement = job.placement
    is_asked = job.asks_for_gpus
    if (
        placement.actors
        or placement.device == "cpu"
        or (not is_asked and (portable_kernels.ACTIVE or job.began_on == "any"))
    ):
        return AS_PLACED
    if job.share == 0 and not is_asked:
        if has_usable_gpu():
            notify("The runs train on the CPU, since sweep.gpus is 0.")
        return Hardware("cpu")
    gpus = _find_gpus(job)
    if gpus.number and not job.share:
        return _choose_gpus_or_cpus(job, gpus)
    if is_asked and job.route == "process":
        return _select_in_process_gpu() if gpus.number else Hardware("cuda")
    if job.share or (is_asked and _needs_ray(job)):  # Ray starts machines for the request, or rejects it
        return _select_ray_gpus(job, gpus, job.share or 1.0)
    if is_asked or not gpus.possible:
        return AS_PLACED  # a run that needs a GPU reports itself why there is none
    if job.began_on != "cuda":
        return _fall_back_to_cpus("too few machines with free GPUs are running")
    notify("Earlier runs trained on GPUs, so the job asks for one. For more, set placement.device=cuda.")
    return _select_ray_gpus(job, _AvailableGpus(1), 1.0)


# ---- the GPUs ----------------------------------------------------------------------------------------------------


def _find_gpus(job: JobWorkload) -> _AvailableGpus:
    """Return the GPUs available now. Autoscaling costs money, so it is used only if the user asks for GPUs."""
    if not runs_on_cluster_workers(job.placement):
        ray = _ray_if_initialised()
        # Inside a Ray task or Tune trial of the user's, other GPUs belong to other work.
        is_worker = ray and ray.get_runtime_context().worker.mode == ray.WORKER_MODE
        if job.route == "process" or (job.route == "either" and (is_worker or not has_usable_gpu())):
            return _AvailableGpus(int(has_usable_gpu()))
        if not ray:
            number = torch.cuda.device_count() if has_usable_gpu() else 0
            return _AvailableGpus(number, cores() / number) if number else _AvailableGpus(0)
    from raysim._actors.cluster import capacity, placement_groups  # import Ray

    placement_groups.connect(job.placement)
    nodes = [node for node in capacity.nodes() if node.get("GPU") and node.get("CPU")]
    possible = capacity.count_bundle_sets_that_fit([{"GPU": 1}])
    if not nodes:
        return _AvailableGpus(int(not _needs_ray(job)), possible=possible)
    number = int(sum(node["GPU"] for node in nodes))
    if possible > number and not job.asks_for_gpus:  # waiting for a busy GPU would start another machine
        number = capacity.count_free_gpus()
        number = 0 if job.asks_at_once and number < job.limit else number
    return _AvailableGpus(number, min(node["CPU"] / node["GPU"] for node in nodes), possible)


def _needs_ray(job: JobWorkload) -> bool:
    return job.route in ("ray", "tune") or runs_on_cluster_workers(job.placement)


@contextlib.contextmanager
def shut_down_temporary_ray(jobs: Sequence[JobWorkload]) -> Iterator[None]:
    """On exit, shut Ray down if it was started only to share a single GPU, since the user may start Ray later."""
    is_asked = any(_needs_ray(job) or job.share or job.placement.actors for job in jobs)
    may_stop = not (is_asked or _ray_if_initialised())
    try:
        yield
    finally:
        if may_stop and (ray := _ray_if_initialised()) and torch.cuda.device_count() == 1:
            ray.shutdown()


def _ray_if_initialised() -> ModuleType | None:
    ray = sys.modules.get("ray")
    return ray if ray and ray.is_initialized() else None


def choose_processes_per_gpu(
    job: JobWorkload, kinds: list[Kind], number: int, cores_each: float
) -> tuple[int, bool]:
    """Decide how many processes should share each of ``number`` GPUs.

    Returns:
        The processes per GPU, or 0 if CPUs are faster; and whether some run would choose a GPU outside a job.
    """
    gpus = _AvailableGpus(number, cores_each)
    width = min(
        job.limit, math.ceil(job.runs * len(job.all_run_batches) / sum(map(len, job.all_run_batches)))
    )
    # Ray fills one GPU before the next, so there must be work for every share.
    wanted = min(math.ceil(width / gpus.number), job.limit // gpus.number, MOST_SHARING)
    sharing = max(1, min(wanted, int(gpus.cores_each / job.placement.process_cpus)))
    may_stay = min(gpus.number, job.limit) == 1 and not _needs_ray(job)
    if may_stay and sharing > 1:
        # Sharing a GPU takes Ray workers, which do not detect changes to the variables of the user's program.
        must_stay = job.user_program_components or any(sim.loggers for sim in job.experiments)
        sharing = 1 if must_stay else min(sharing, job.initial_local_processes or 1)
    may_choose = not job.asks_for_gpus and job.began_on != "cuda"
    works = (
        prepare_and_measure_kinds(kinds, _estimate_work) if may_choose or (may_stay and sharing > 1) else []
    )
    if may_stay and sum(work.rounds * work.times.on_gpu for work in works) < local_time_and_memory.WORTH:
        sharing = 1
    if may_choose and not _is_faster_on_gpus(job, works, gpus, width, sharing):
        sharing = 0
    return sharing, any(work.chooses_gpu for work in works)


def _choose_gpus_or_cpus(job: JobWorkload, gpus: _AvailableGpus) -> Hardware:
    """Choose between CPUs, one GPU in this process and GPUs on Ray, if the user has set no GPU share."""
    kinds = group_runs_by_shape(job.all_run_batches)
    sharing, chooses_gpu = choose_processes_per_gpu(job, kinds, gpus.number, gpus.cores_each)
    may_stay = min(gpus.number, job.limit) == 1 and not _needs_ray(job)
    if not sharing:
        notify("The runs train on the CPU: they have too little work for a GPU.")
        return Hardware("cpu") if chooses_gpu else AS_PLACED
    if job.began_on == "cpu" and not job.asks_for_gpus:
        return _fall_back_to_cpus("earlier runs trained on CPUs")
    examine = functools.partial(_examine, kinds, job.seeds)
    if sharing > 1 or not may_stay:
        fit = _probe_gpu_on_worker(job, gpus, examine)
        if not fit.obstacle and (fit.processes > 1 or not may_stay):
            return _select_ray_gpus(job, gpus, 1 / max(1, min(sharing, fit.processes)))
        if _needs_ray(job):
            return _fall_back_to_cpus(fit.obstacle)
    obstacle = "" if job.asks_for_gpus else examine().obstacle
    return _fall_back_to_cpus(obstacle) if obstacle else _select_in_process_gpu()


def _probe_gpu_on_worker(job: JobWorkload, gpus: _AvailableGpus, examine: Callable[[], _GpuFit]) -> _GpuFit:
    gpu_memory.empty_cache()  # free the GPU memory that this process used for its estimates
    try:
        runner = PoolRunner(job.placement, _fractional_gpu_hardware(gpus, 1.0, 1))
        with runner.active():
            return runner.call(examine)
    except Exception as error:  # the experiment cannot leave this process, or no GPU has become free
        if not _needs_ray(job):
            notify(f"The runs cannot train in other processes: {reason(error)}.")
        elif job.asks_for_gpus:
            raise
        return _GpuFit(reason(error))


def _fractional_gpu_hardware(gpus: _AvailableGpus, share: float, most: int) -> Hardware:
    """Return hardware with ``share`` of a GPU per process, and so few CPUs that no GPU is idle for lack of them.

    Both amounts are rounded down to four decimals, which is the precision of Ray's resources.
    """
    amounts = share, min(1.0, gpus.cores_each * share)
    share, cpus = (max(1, math.floor(amount * 10_000)) / 10_000 for amount in amounts)
    return Hardware("cuda", share, cpus, most)


def _select_ray_gpus(job: JobWorkload, gpus: _AvailableGpus, share: float) -> Hardware:
    sharing = max(1, math.floor(1 / share + 1e-3))
    allowed = max(gpus.number, gpus.possible) if job.asks_for_gpus else gpus.number
    most = max(1, int(min(job.limit, allowed * sharing / max(1.0, share))))
    used = math.ceil(most * max(1.0, share) / sharing)
    where = format_count(used, "GPU")
    if used < gpus.number:
        where += f" of {gpus.number}"
    elif used > gpus.number:
        where = f"up to {where}"
    notify(f"The runs train on {where}, in processes with {share:.2g} GPU each.")
    return _fractional_gpu_hardware(gpus, share, most)


def _select_in_process_gpu() -> Hardware:
    number = torch.cuda.device_count()
    which = f"one of {number} GPUs" if number > 1 else "the GPU"
    notify(f"The runs train on {which} ({torch.cuda.get_device_name()}), in this process.")
    return Hardware("cuda")


def _fall_back_to_cpus(why: str) -> Hardware:
    advice = "Set placement.device=cuda to use GPUs."
    notify(f"The runs train on the CPU, and no GPU is used: {why.rstrip('.')}. {advice}")
    return Hardware("cpu")


# ---- the number of processes -------------------------------------------------------------------------------------


def _with_limit(job: JobWorkload, hardware: Hardware) -> Hardware:
    """Return the hardware with the job's limit on processes filled in, and report that limit if Ray is used."""
    placement = job.placement
    is_cluster = placement.address is not None or IN_JOB in os.environ
    if not (placement.actors or hardware.share or _needs_ray(job)):
        if not job.can_use_local_pool(hardware) or not (most := job.initial_local_processes):
            return hardware
        return replace(hardware, most=most, is_local=True)
    if not is_cluster and (hardware.share or job.route == "tune"):  # Tune checks the machine itself
        return replace(hardware, most=hardware.most or job.limit)
    from raysim._actors.cluster import (  # import Ray
        capacity,
        placement_groups,
        start_local_ray,
        unreserved_placement,
    )

    placement_groups.connect(placement)
    bundles = hardware.bundles(placement) * (job.seeds if placement.actors else 1)
    fitting = capacity.count_bundle_sets_that_fit(bundles)
    # Such runs place their actors without reserving resources; see ``placement_groups.reserve``.
    is_crowded = fitting < 1 and start_local_ray.is_ray_started_by_raysim() and not placement.gpus_per_actor
    if (
        placement.actors
        and job.route != "tune"
        and (is_crowded or unreserved_placement.inherited_placement_group())
    ):
        return hardware
    if job.route != "tune":
        placement_groups.require_capacity(placement, bundles)
    most = max(1, int(min(hardware.most or job.limit, fitting)))
    if is_cluster or most > 1:
        total = {kind: most * sum(bundle.get(kind, 0) for bundle in bundles) for kind in bundles[0]}
        limit = "" if job.concurrent or most == 1 else " The field concurrent sets a lower limit."
        notify(f"The job uses at most {capacity.describe_bundles([total])}.{limit}")
    return replace(hardware, most=most)


# ---- the work ----------------------------------------------------------------------------------------------------


def _estimate_work(prepared: PreparedExperiment, kind: Kind) -> _WorkEstimate:
    sim = prepared.simulation
    rows = kind.stacked * prepared.cohort
    times = estimate_round_times(
        prepared.network, prepared.setup.dataset, prepared.shards, sim.local, rows, sim.execution
    )
    chooses_gpu = prepared.device == "cuda" or bool(prepared.unused)
    needs_gpu = is_user_code_written_for_gpu(sim) or (chooses_gpu and any(config.own_parts(sim)))
    return _WorkEstimate(kind.rounds, times, chooses_gpu, needs_gpu)


def _is_faster_on_gpus(
    job: JobWorkload, works: list[_WorkEstimate], gpus: _AvailableGpus, width: int, sharing: int
) -> bool:
    """Return whether GPUs are faster than the cores that the job would use, with ``width`` stacks at once."""
    if _needs_ray(job):
        processes = threads = min(width * job.placement.process_cpus, gpus.number * gpus.cores_each)
    else:
        processes = min(width, job.initial_local_processes or 1)
        threads = job.placement.threads or min(usable_cores(), CORES * processes)
    gain = 0.0
    for rounds, times, *_ in works:
        on_cpus = times.on_core / (threads if times.is_compiled else processes)
        gain += rounds * (on_cpus - times.on_gpu / min(width, gpus.number * sharing))
    return gain > 0 or any(work.needs_gpu for work in works)


def _examine(kinds: list[Kind], seeds: int) -> _GpuFit:
    """Try each kind of stack on the GPU of this process, and return the worst fit."""
    if not has_usable_gpu():
        return _GpuFit(gpu_memory.explain_missing_gpu())
    fits = prepare_and_measure_kinds(kinds, functools.partial(_estimate_gpu_fit, seeds=seeds))
    return min(fits, key=lambda fit: (not fit.obstacle, fit.processes), default=_GpuFit())


def _estimate_gpu_fit(prepared: PreparedExperiment, kind: Kind, seeds: int) -> _GpuFit:
    """Return why a kind of stack cannot use this GPU, or else how many of its processes fit into the GPU's memory.

    A process needs memory for the data, and for training the whole cohort of each of its ``seeds`` stacks at once.
    """
    sim = prepared.simulation
    parts = prepared.setup.module, prepared.network, prepared.setup.dataset, prepared.shards
    obstacle = (
        ""
        if prepared.device == "cuda"
        else reason_to_avoid_gpu(sim, *parts, is_user_code_written_for_gpu(sim), why_rule_may_fail_on_gpu)
    )
    if obstacle or prepared.network.facts.uncalled:  # only the user's function knows what it needs
        return _GpuFit(obstacle)
    sizes = prepared.sizes
    rows = kind.stacked * prepared.cohort
    # An activation takes four bytes each for the output, the tensor saved for the backward pass, and the gradient.
    activations = 12 * prepared.network.activations() * max(rows * prepared.batch, MEASURED)
    kept = kind.stacked * prepared.shards.number * (sizes.kept_client + sizes.maybe_kept)
    needed = 2 * sizes.data + (sizes.frozen + rows * sizes.training_client + activations + kept) / ROOM
    free = gpu_memory.available_gpu_bytes()[0] + gpu_memory.CONTEXT  # this process will free its CUDA context
    return _GpuFit(processes=int(free / (gpu_memory.CONTEXT + seeds * needed)))
