"""Placement of clients: in this process, or in Ray actors with CPUs and shares of GPUs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal

from pydantic import BeforeValidator, Field

from raysim._core.common.name_hints import with_argument_hints
from raysim._core.plugin import ConfigError, Plugin

IN_JOB = "RAY_JOB_CONFIG_JSON_ENV_VAR"
"""Environment variable that Ray sets in jobs; their runs use the job's cluster."""
SUBMITTED = "RAYSIM_GROUP"
"""Environment variable that is set in all processes of a job of ``raysim submit``."""
IN_WORKER = "RAYSIM_WORKER"
"""Environment variable that is set in the processes that train for a job of many runs."""
MOST_ACTORS = 100_000

Seconds = Annotated[float, Field(gt=0, le=1e9)]
"""A finite time to wait."""


def _read_off(value: object) -> object:
    """YAML 1.1 reads the word off as False."""
    return "off" if value is False else value


@with_argument_hints
@dataclass(frozen=True)
class Placement(Plugin):
    """The processes and devices that simulate the clients.

    On CPUs the number of actors does not change results; on GPUs it changes them within rounding. See "Reproducibility"
    in ``docs/runs.md``.

    Without actors, ``device: auto`` takes this process's GPU if

    - the script is written for one: its network, loss or training function names a GPU, or that function has a
      parameter ``device``. Or a round has at least 1.5e9 floating-point operations, and the CPUs would need longer for
      them than torch needs to launch them on a GPU. The estimate assumes 20 µs per launch and 5e10 floating-point
      operations per second on CPUs, with 16 cores for networks that can run as ``fused`` (see ``Execution``) and one
      for others;
    - the network runs on the GPU, and at least half of the GPU's memory is free or in torch's cache;
    - the experiment has no code of your own other than data, model, loss and evaluation, the training code of a script
      for a GPU, and components that pass a short trial on the GPU, since such code may create tensors on the CPU;
    - Ray has reserved a GPU for the process, if the process is a Ray task or actor, as in sweeps.

    Otherwise it takes the CPU. GPUs are those of ``torch.cuda``; Apple's is not used. A resumed run stays on the
    kind of device that it began on, if there is one.

    From about half a million parameters, raysim's server optimisers use several cores, with the same bits on any
    number: those of the process, those that actors have reserved on its machine, or all of a head that offers Ray none.

    If raysim starts Ray itself, actors without GPUs reserve none of Ray's CPUs, so your own tasks never wait for them.

    Paper: none.

    Args:
        actors: number of Ray actors. 0 runs in this process without Ray or, with an address or in a job, in one
            process on the cluster that reserves ``threads`` CPUs (or one).
        cpus_per_actor: CPUs that Ray reserves for each actor.
        gpus_per_actor: GPUs that Ray reserves for each actor, from 0 to 1. Several actors can share a GPU.
        threads: threads per actor or process. More than 1 may change the last bits of torch's sums. None uses one for
            torch, and all CPUs for the backend ``fused`` and the server's step, whose results do not depend on
            it.
        device: "auto" (see above; actors take the GPU if they have one), "cpu", or "cuda" for this process.
        address: Ray cluster to connect to ("auto" or host:port). None uses the running Ray or starts one here, which
            listens on 127.0.0.1 only. To let other machines join, use ``ray start --head`` and give its address.
        timeout: maximum time to wait for the actors in one exchange, in seconds.
        wait: maximum time to wait for CPUs and GPUs that other work on the cluster uses, in seconds. After the
            loss of a node, the run waits this long for another, and then continues on its remaining actors.
        gpu_backend: how ``execution.backend=auto`` trains a network other than a chain of linear layers on a GPU.
            "timed" takes what an earlier run has found fastest on this kind of GPU, or else times a few steps if that
            costs less than a tenth of the run. "untimed" goes by sizes alone, so that the last bits never depend on a
            timing. The other values are results of a timing, which a sweep or study writes here for all its runs.
        links: the direct connections by which nodes share the traffic of a large model. "auto" uses Ray's network, or
            the interface in each node's GLOO_SOCKET_IFNAME; under Ray's TLS it makes none, since they are not
            encrypted. "off" sends everything through the head. Any other word names a network interface, such as "ib0".
    """

    actors: Annotated[int, Field(ge=0, le=MOST_ACTORS)] = 0
    cpus_per_actor: Annotated[float, Field(gt=0, le=10_000)] = 1.0
    gpus_per_actor: Annotated[float, Field(ge=0, le=1)] = 0.0
    threads: Annotated[int, Field(ge=1, le=1024)] | None = None
    device: Literal["auto", "cpu", "cuda"] = "auto"
    address: str | None = None
    timeout: Seconds = 3600.0
    wait: Seconds = 60.0
    gpu_backend: Literal[
        "timed", "untimed", "loop", "stacked", "loop_channels_last", "stacked_channels_last"
    ] = "timed"
    links: Annotated[str, BeforeValidator(_read_off), Field(pattern=r"^[\w.:@-]{1,15}$")] = "auto"

    @property
    def process_cpus(self) -> int:
        """CPUs that a run without actors reserves on a cluster."""
        return self.threads or 1

    def check(self) -> None:
        """Check that settings for actors come with actors, and that Ray can reserve the share of a GPU."""
        if 0 < self.gpus_per_actor < 1e-4:
            raise ConfigError(
                f"Placement.gpus_per_actor must be 0 or at least 0.0001, got {self.gpus_per_actor:g}."
            )
        if self.actors == 0 and self.gpus_per_actor > 0:
            raise ConfigError(
                f"Placement.gpus_per_actor is {self.gpus_per_actor}, but there are no actors. Set actors to 1 or more, "
                "or use device: cuda to run on a GPU in this process."
            )
        if self.actors > 0 and self.device == "cuda" and self.gpus_per_actor == 0:
            raise ConfigError(
                "Placement.device is 'cuda', but the actors have no GPU. Set gpus_per_actor, for example to 0.5."
            )
