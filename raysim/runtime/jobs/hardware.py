"""Choose the hardware of a job of many runs: a sweep, a study, or a search of regimes.

The choice is made once, from all of the work, so that runs which are compared train on the same kind of device.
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
from typing import Any, Literal, NamedTuple

import torch

from raysim import spec
from raysim.core.common.equality import same
from raysim.core.machine import portable
from raysim.core.machine.cores import cores
from raysim.core.placement import IN_JOB, Placement
from raysim.engine.machine import gpu_memory
from raysim.engine.machine.gpu_choice import CORES, worth_gpu
from raysim.engine.machine.stack_sizes import ROOM
from raysim.engine.machine.threads import threads, usable_cores
from raysim.files.file_systems import reason
from raysim.report.events import Event, Ready
from raysim.report.units import count_text
from raysim.runtime.jobs.local_room import count_processes
from raysim.runtime.jobs.runner import PoolRunner
from raysim.runtime.preparation.device import find_obstacle, has_usable_gpu, written_for_gpu
from raysim.runtime.preparation.reuse import Reuse
from raysim.runtime.prepare import Prepared, prepare
from raysim.runtime.processes import AS_PLACED, Hardware, on_workers
from raysim.simulation import Simulation

MOST_PROCESSES = 200  # that a job asks for unless ``concurrent`` says more, as in Ray Tune
MOST_SHARING = 4  # processes on a GPU; they take turns on it, and gain only while it waits for their launches
MOST_KINDS = 32  # kinds of runs that are looked at
MEASURED = 4096  # examples whose activations a process must have room for, to evaluate

_WORDS = {"cpu": "CPUs", "cuda": "GPUs"}

Tell = Callable[[str], object]


@dataclass(frozen=True)
class ManyRuns:
    """Work of many runs.

    Args:
        placement: that of every run.
        stacks: all runs, in the groups that train together. They are read only if there is a GPU or several cores.
        runs: the most runs that can train at once; 0 if all have ended.
        route: "ray" if the runs need Ray, "tune" if Ray Tune places them, "process" if they must stay in this process,
            else "either".
        share: GPUs that the user gives each process; 0 for CPUs, None to choose.
        began_on: the device of runs that have ended, "cpu" or "cuda"; "" if there are none; "any" if each chose its
            own, as in sweeps of earlier releases.
        seeds: how many stacks a process holds at once.
        concurrent: the user's limit of processes, or of runs with client actors; None for as many as fit.
        reused: how many prepared experiments a process keeps for later runs.
        asks_at_once: no limit can hold its runs back, as in population-based training.
        writes_to_url: its runs have folders at a URL, for which only this process may have the settings.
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
    def of_all(works: Sequence[ManyRuns]) -> ManyRuns:
        """Return the work of several searches with one placement. Other settings are the first one's."""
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


class _Gpus(NamedTuple):
    """The GPUs that a job can use, the fewest cores for each on any node, and how many a cluster can grow to."""

    number: int
    cores_each: float = 1.0
    possible: float = 0


class _Sample(NamedTuple):
    """An experiment that stands for all of the same sizes and code, and the number of runs in its stack."""

    simulation: Simulation
    stacked: int


class _Fit(NamedTuple):
    """What a GPU has shown: why the runs should avoid it, if so, and how many of their processes it holds."""

    obstacle: str = ""
    processes: int = 1


def choose_hardware(job: ManyRuns, tell: Tell) -> Hardware:
    """Return the hardware for all runs of a job. With GPUs or on a cluster, say what it is and the most of it.

    Raises:
        ConfigError: the cluster can never hold a run.
    """
    if not job.runs:
        return AS_PLACED
    job = replace(job, runs=min(job.runs, job.concurrent or MOST_PROCESSES))
    for_device, for_limit = (replace(job, stacks=stacks) for stacks in itertools.tee(job.stacks))
    hardware = _with_limit(for_limit, _choose_device(for_device, tell), tell)
    device = hardware.device_of(job.placement)
    if job.began_on in _WORDS and job.began_on != device:
        text = (
            f"Earlier runs trained on {_WORDS[job.began_on]}, and the others train on {_WORDS[device]}, which round "
            "differently."
        )
        if job.asks_for_gpus or job.placement.device == "cpu" or job.share == 0:
            tell(text)
        else:
            warnings.warn(f"{text} To insist on GPUs, set placement.device=cuda.", stacklevel=2)
    return hardware


def _choose_device(job: ManyRuns, tell: Tell) -> Hardware:
    place = job.placement
    is_asked = job.asks_for_gpus
    if place.actors or place.device == "cpu" or (not is_asked and (portable.ACTIVE or job.began_on == "any")):
        return AS_PLACED
    if job.share == 0 and not is_asked:
        if has_usable_gpu():
            tell("The runs train on the CPU, since sweep.gpus is 0.")
        return Hardware("cpu")
    gpus = _find_gpus(job)
    if job.share or not gpus.number:  # Ray may start machines for it, or refuses it
        return _as_asked(job, gpus, tell) if is_asked else _without_gpus(job, gpus, tell)
    stacks = list(job.stacks)
    kinds, total = _sample_stacks(stacks), sum(map(len, stacks))
    with Reuse().active():
        if not (is_asked or job.began_on == "cuda" or _is_worth_gpus(kinds, total)):
            tell("The runs train on the CPU: they have too little work for a GPU.")
            return AS_PLACED
        if job.began_on == "cpu" and not is_asked:
            return _on_cpus("earlier runs trained on CPUs", tell)
        return _on_gpus(job, gpus, kinds, math.ceil(job.runs * len(stacks) / total), tell)


def advice_in(event: Event) -> list[str]:
    """Return the advice in an event of one of a job's runs, but for that on more GPUs, which the job divides itself."""
    is_advice = isinstance(event, Ready) and not event.device.startswith("on the GPU")
    return event["advice"] if is_advice else []


# ---- the GPUs ----------------------------------------------------------------------------------------------------


def _find_gpus(job: ManyRuns) -> _Gpus:
    """Return the GPUs that are there now. Machines that a cluster could add cost money, so they must be asked for."""
    if not on_workers(job.placement):
        ray = sys.modules.get("ray")
        is_joined = ray is not None and ray.is_initialized()
        # In the user's own task or trial, other GPUs belong to other work.
        is_worker = ray is not None and is_joined and ray.get_runtime_context().worker.mode == ray.WORKER_MODE
        if job.route == "process" or (job.route == "either" and (is_worker or not has_usable_gpu())):
            return _Gpus(int(has_usable_gpu()))
        if not is_joined:
            number = torch.cuda.device_count() if has_usable_gpu() else 0
            return _Gpus(number, cores() / number) if number else _Gpus(0)
    from raysim.runtime.cluster import capacity, placement_groups  # import Ray

    placement_groups.connect(job.placement)
    nodes = [node for node in capacity.nodes() if node.get("GPU") and node.get("CPU")]
    possible = capacity.room_for([{"GPU": 1}])
    if not nodes:
        return _Gpus(int(not _needs_ray(job)), possible=possible)
    number = int(sum(node["GPU"] for node in nodes))
    if possible > number and not job.asks_for_gpus:  # to wait for a busy GPU would start another machine
        number = capacity.free_gpus()
        number = 0 if job.asks_at_once and number < job.runs else number
    return _Gpus(number, min(node["CPU"] / node["GPU"] for node in nodes), possible)


def _needs_ray(job: ManyRuns) -> bool:
    return job.route in ("ray", "tune") or on_workers(job.placement)


def _without_gpus(job: ManyRuns, gpus: _Gpus, tell: Tell) -> Hardware:
    """Return the hardware of a job that has not asked for GPUs, and finds none."""
    if not gpus.possible:
        return AS_PLACED
    if job.began_on != "cuda":
        return _on_cpus("too few machines with free GPUs are running", tell)
    tell("Earlier runs trained on GPUs, so the job asks for one. For more, set placement.device=cuda.")
    return _on_ray(job, _Gpus(1), 1.0, tell)


def _as_asked(job: ManyRuns, gpus: _Gpus, tell: Tell) -> Hardware:
    """Return the share of a GPU that the user has set, or else a whole one."""
    if job.route == "process":
        return _in_this_process(tell) if gpus.number else Hardware("cuda")
    if not (job.share or _needs_ray(job)):
        return AS_PLACED  # the runs say why there is no GPU
    return _on_ray(job, gpus, job.share or 1.0, tell)


def _on_gpus(job: ManyRuns, gpus: _Gpus, kinds: list[_Sample], stacks: int, tell: Tell) -> Hardware:
    """Return the hardware of a job that is worth GPUs, unless one shows that its runs should avoid it."""
    is_asked = job.placement.device == "cuda"
    examine = functools.partial(_examine, kinds, job.seeds)
    if _needs_ray(job) or min(gpus.number, job.runs) > 1:
        try:
            runner = PoolRunner(job.placement, _gpu_share(gpus, 1.0, 1), tell)
            with runner.active():
                fit = runner.call(examine)
        except Exception as error:  # the experiment cannot leave this process, or no GPU has become free
            if not _needs_ray(job):
                tell(f"The runs cannot train in other processes: {reason(error)}.")
            elif is_asked:
                raise
            else:
                return _on_cpus(reason(error), tell)
        else:
            if fit.obstacle:
                return _on_cpus(fit.obstacle, tell)
            # Ray fills one GPU before the next, so there must be work for every share.
            wanted = min(math.ceil(stacks / gpus.number), job.runs // gpus.number)
            by_cores = int(gpus.cores_each / job.placement.process_cpus)
            return _on_ray(job, gpus, 1 / max(1, min(wanted, by_cores, fit.processes, MOST_SHARING)), tell)
    obstacle = "" if is_asked else examine().obstacle
    return _on_cpus(obstacle, tell) if obstacle else _in_this_process(tell)


def _gpu_share(gpus: _Gpus, share: float, most: int) -> Hardware:
    """Return a share of a GPU with so few CPUs that no GPU is idle for lack of them. Ray counts four decimals."""
    cut = lambda amount: max(1, math.floor(amount * 10_000)) / 10_000
    return Hardware("cuda", cut(share), cut(min(1.0, gpus.cores_each * share)), most)


def _on_ray(job: ManyRuns, gpus: _Gpus, share: float, tell: Tell) -> Hardware:
    sharing = max(1, math.floor(1 / share + 1e-3))
    allowed = max(gpus.number, gpus.possible) if job.asks_for_gpus else gpus.number
    most = max(1, int(min(job.runs, allowed * sharing / max(1.0, share))))
    used = math.ceil(most * max(1.0, share) / sharing)
    where = count_text(used, "GPU")
    if used < gpus.number:
        where += f" of {gpus.number}"
    elif used > gpus.number:
        where = f"up to {where}"
    tell(f"The runs train on {where}, in processes with {share:.2g} GPU each.")
    return _gpu_share(gpus, share, most)


def _in_this_process(tell: Tell) -> Hardware:
    number = torch.cuda.device_count()
    which = f"one of {number} GPUs" if number > 1 else "the GPU"
    tell(f"The runs train on {which} ({torch.cuda.get_device_name()}), in this process.")
    return Hardware("cuda")


def _on_cpus(why: str, tell: Tell) -> Hardware:
    tell(
        f"The runs train on the CPU, and no GPU is used: {why.rstrip('.')}. Set placement.device=cuda to use GPUs."
    )
    return Hardware("cpu")


# ---- the number of processes -------------------------------------------------------------------------------------


def _with_limit(job: ManyRuns, hardware: Hardware, tell: Tell) -> Hardware:
    """Return the hardware with the most processes that the job may use, and say that on a cluster."""
    place = job.placement
    is_cluster = place.address is not None or IN_JOB in os.environ
    if not (place.actors or hardware.share or _needs_ray(job)):
        return _with_local_limit(job, hardware, tell)
    if not is_cluster and (
        hardware.share or job.route == "tune"
    ):  # Ray Tune checks the machine before Ray starts
        return replace(hardware, most=hardware.most or job.runs)
    from raysim.runtime.cluster import capacity, local_ray, placement_groups, seats  # import Ray

    placement_groups.connect(place)
    bundles = hardware.bundles(place) * (job.seeds if place.actors else 1)
    room = capacity.room_for(bundles)
    # Such runs find seats for their actors without reserving any; see ``placement_groups.reserve``.
    is_crowded = room < 1 and local_ray.started_here() and not place.gpus_per_actor
    if place.actors and job.route != "tune" and (is_crowded or seats.inherited_group()):
        return hardware
    if job.route != "tune":
        placement_groups.require_room(place, bundles)
    most = max(1, int(min(hardware.most or job.runs, room)))
    if is_cluster or most > 1:
        total = {kind: most * sum(bundle.get(kind, 0) for bundle in bundles) for kind in bundles[0]}
        limit = "" if job.concurrent or most == 1 else " The field concurrent sets a lower limit."
        tell(f"The job uses at most {capacity.describe_bundles([total])}.{limit}")
    return replace(hardware, most=most)


def _with_local_limit(job: ManyRuns, hardware: Hardware, tell: Tell) -> Hardware:
    most = min(job.runs, usable_cores())
    may_use_gpu = hardware.device_of(job.placement) == "cuda" or (job.began_on == "any" and has_usable_gpu())
    if most < 2 or may_use_gpu or job.route == "process" or job.placement.threads or job.writes_to_url:
        return hardware
    number = count_processes(list(job.stacks), most, job.reused)
    if not number:
        return hardware
    tell(f"The runs train in up to {number} processes. The field concurrent sets a lower limit.")
    return replace(hardware, most=number, is_local=True)


# ---- the work ----------------------------------------------------------------------------------------------------


def _sample_stacks(stacks: Sequence[Sequence[Simulation]]) -> list[_Sample]:
    """Return a stack of each size of work and each set of the user's parts; of very many, an even sample."""
    keys: list[Any] = []
    kinds: list[_Sample] = []
    for stack in stacks:
        sim, local = stack[0], stack[0].local
        sizes = len(stack), sim.cohort, local.steps, local.epochs, local.batch_size, local.accumulate
        own = [part.where for part in spec.own_parts(sim)]
        key = sizes, own, type(sim.rule), sim.execution, sim.model, sim.loss, sim.partition, sim.data
        if not any(same(key, other) for other in keys[-MOST_KINDS:]):
            keys.append(key)
            kinds.append(_Sample(sim, len(stack)))
    return kinds[:: math.ceil(len(kinds) / MOST_KINDS)]


def _prepare_each(kinds: list[_Sample]) -> Iterator[tuple[Prepared, int]]:
    """Yield each kind that can be prepared, with the runs in its stack. The runs themselves report errors."""
    for simulation, stacked in kinds:
        try:
            ready = prepare(simulation)
        except Exception:
            continue
        yield ready, stacked


@contextlib.contextmanager
def _hide_warnings(kinds: list[_Sample]) -> Iterator[None]:
    """The runs give the same warnings again."""
    with warnings.catch_warnings(), threads(kinds[0].simulation.placement.threads):
        warnings.simplefilter("ignore")
        yield


def _is_worth_gpus(kinds: list[_Sample], total: int) -> bool:
    """Return whether any stack is worth a GPU, or any runs that would otherwise train side by side on its cores."""

    def is_worth(ready: Prepared, stacked: int) -> bool:
        sim, clients = ready.simulation, ready.cohort * max(stacked, min(total, CORES))
        is_alone = ready.device == "cuda" or bool(ready.unused) or written_for_gpu(sim)
        return is_alone or worth_gpu(
            ready.network, ready.setup.dataset, ready.shards, sim.local, clients, sim.execution
        )

    with _hide_warnings(kinds):
        return any(is_worth(*each) for each in _prepare_each(kinds))


def _examine(kinds: list[_Sample], seeds: int) -> _Fit:
    """Try the runs on the GPU of this process."""
    if not has_usable_gpu():
        return _Fit(gpu_memory.why_none())
    largest = 0.0
    with _hide_warnings(kinds), Reuse().active():
        for ready, stacked in _prepare_each(kinds):
            if obstacle := _obstacle(ready):
                return _Fit(obstacle)
            largest = max(largest, seeds * _bytes_of(ready, stacked))
    memory = torch.cuda.get_device_properties(torch.cuda.current_device()).total_memory
    return _Fit(processes=int(memory / (gpu_memory.CONTEXT + largest)))


def _obstacle(ready: Prepared) -> str:
    """Return why a run would avoid the GPU even if it had enough work; "" if it would not."""
    if ready.device == "cuda":
        return ""
    setup = ready.setup
    is_meant = written_for_gpu(ready.simulation)
    return find_obstacle(ready.simulation, setup.module, ready.network, setup.dataset, ready.shards, is_meant)


def _bytes_of(ready: Prepared, stacked: int) -> float:
    """Return the memory with which a GPU holds the data, and trains a stack's whole round at once."""
    if ready.network.facts.uncalled:  # only the user's function knows
        return math.inf
    sizes, rows = ready.sizes, stacked * ready.cohort
    # Four bytes each, for the output, what its layer saves, and its gradient.
    activations = 12 * ready.network.activations() * max(rows * ready.batch, MEASURED)
    kept = stacked * ready.shards.number * (sizes.kept_client + sizes.maybe_kept)
    return 2 * sizes.data + (sizes.frozen + rows * sizes.training_client + activations + kept) / ROOM
