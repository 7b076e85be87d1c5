"""Memory and speed on large models, beside a loop by hand: ``python -m raysim.bench.large``. Linux only.

Every measurement has a fresh process, and every process that trains has one thread. The memory of a run is that of all
its processes at the same moment, with shared memory and the code of libraries counted once. It includes Ray's own
processes, which train nothing; their part is also listed.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import torch
from torch import Tensor, nn

if TYPE_CHECKING:
    from raysim.simulation import Simulation

STEPS = 2
ADAMW = {"lr": 4e-4, "weight_decay": 0.1}
RULES = {
    "diloco": "DiLoCo, with AdamW whose state workers keep",
    "fedavg": "Averaging, with SGD",
    "fedadam": "Averaging, with SGD, and Adam at the server",
}
OURS = (b"raysim.bench.", b"ray::ClientActor", b"ray::CoordinatorActor")
"""Words in the command lines of the processes that are not Ray's own."""


class Case(NamedTuple):
    """A model and its workers.

    Args:
        workers: clients, all of which train in every round.
        batch: examples in a step.
        llama: the sizes of a Llama, in the order of ``LLAMA``; () for the perceptron.
    """

    workers: int
    batch: int
    llama: tuple[int, ...] = ()


LLAMA = (
    "vocab_size",
    "hidden_size",
    "intermediate_size",
    "num_hidden_layers",
    "num_attention_heads",
    "num_key_value_heads",
)
TOKENS = 64  # in an example
WIDTHS = (1024, 4096, 4096, 2048, 10)
CASES = {
    "perceptron": Case(8, 32),
    "llama-29m": Case(8, 2, (19_200, 512, 1408, 6, 8, 8)),
    "llama-135m": Case(4, 2, (49_152, 576, 1536, 30, 9, 3)),
}


def network(llama: tuple[int, ...]) -> nn.Module:
    """Return a Llama of these sizes with random weights, or the perceptron."""
    if not llama:
        layers = [(nn.Linear(*sizes), nn.ReLU()) for sizes in itertools.pairwise(WIDTHS)]
        return nn.Sequential(*list(itertools.chain(*layers))[:-1])
    from transformers import LlamaConfig, LlamaForCausalLM

    sizes: dict[str, Any] = dict(zip(LLAMA, llama, strict=True))
    return LlamaForCausalLM(LlamaConfig(**sizes, tie_word_embeddings=True, use_cache=False))


def examples(case: Case, batches: int) -> tuple[Tensor, Tensor]:
    """Return random inputs and targets."""
    generator, n = torch.Generator().manual_seed(batches), batches * case.batch
    if not case.llama:
        return torch.randn(n, WIDTHS[0], generator=generator), torch.arange(n) % WIDTHS[-1]
    tokens = torch.randint(case.llama[0], (n, TOKENS + 1), generator=generator)
    return tokens[:, :-1].contiguous(), tokens[:, 1:].contiguous()


# ---- the runs, each in a process of its own --------------------------------------------------------------------


def by_hand(case: Case, rule: str, rounds: int) -> dict[str, Any]:
    """Train with ``torch.optim``: one network that the workers use in turn, and an optimiser for each."""
    net = network(case.llama)
    own = list(net.parameters())
    shared = [p.detach().clone() for p in own]
    if rule == "diloco":
        inner = [torch.optim.AdamW(own, betas=(0.9, 0.95), **ADAMW) for _ in range(case.workers)]  # type: ignore[arg-type]
        outer = torch.optim.SGD(shared, lr=0.7, momentum=0.9, nesterov=True)
    else:
        inner = [torch.optim.SGD(own, lr=0.01)] * case.workers
        outer = torch.optim.SGD(shared, lr=1.0) if rule == "fedavg" else torch.optim.Adam(shared, lr=1e-4)
    batches = list(zip(*(t.split(case.batch) for t in examples(case, case.workers * STEPS)), strict=True))
    sums, seconds = [torch.zeros_like(p) for p in shared], []
    for _ in range(rounds):
        begin = time.perf_counter()
        for worker, optimizer in enumerate(inner):
            for p, start in zip(own, shared, strict=True):
                p.data.copy_(start)
            for x, y in batches[worker * STEPS : (worker + 1) * STEPS]:
                optimizer.zero_grad()
                out = net(x).logits if case.llama else net(x)
                nn.functional.cross_entropy(out.flatten(0, -2), y.flatten()).backward()
                optimizer.step()
            for total, p, start in zip(sums, own, shared, strict=True):
                total.add_(p.data.sub_(start), alpha=-1 / case.workers)
        for start, total in zip(shared, sums, strict=True):
            start.grad = total
        outer.step()
        outer.zero_grad(set_to_none=False)
        seconds.append(time.perf_counter() - begin)
    return {"seconds": seconds}


def simulation(case: Case, rule: str, rounds: int, actors: int, form: Any = "auto") -> Simulation:
    """Return the same experiment for raysim. It is evaluated on one batch, at the start and at the end."""
    # Imported here, since the loop by hand should not pay for them.
    from raysim.core.local import Local
    from raysim.core.placement import Placement
    from raysim.data import Arrays
    from raysim.data.partitions import IID
    from raysim.engine.execution import Execution
    from raysim.models import Custom
    from raysim.optimizers import SGD, Adam, AdamW
    from raysim.rules import Averaging, DiLoCo
    from raysim.simulation import Simulation

    sgd, adamw = SGD(lr=0.01), AdamW(beta2=0.95, **ADAMW)
    server = Adam(lr=1e-4) if rule == "fedadam" else None
    diloco, classes = rule == "diloco", case.llama[0] if case.llama else WIDTHS[-1]
    return Simulation(
        data=Arrays(*examples(case, case.workers * STEPS), *examples(case, 1), classes=classes),
        partition=IID(clients=case.workers),
        model=Custom(functools.partial(network, case.llama)),
        rule=DiLoCo() if diloco else Averaging(server),
        local=Local(adamw if diloco else sgd, steps=STEPS, batch_size=case.batch, keep_state=diloco),
        rounds=rounds,
        evaluate_every=rounds,
        execution=Execution(form=form),
        placement=Placement(actors=actors, threads=1, device="cpu"),
    )


def by_raysim(sim: Simulation, folder: Path | None) -> dict[str, Any]:
    """Run an experiment as a user does; return the seconds of each round, the form and the predicted memory."""
    from raysim.report.events import Ready, RoundDone

    events: list[Any] = []
    result = sim.run(folder, on_event=events.append)
    ready = next(event for event in events if isinstance(event, Ready))
    ends = [0.0, *(event.seconds for event in events if isinstance(event, RoundDone))]
    return {
        "seconds": [b - a for a, b in itertools.pairwise(ends)],
        "form": ready.form,
        "predicted": ready.memory,
        "loss": float(result.metrics["loss"].iloc[-1]),
    }


# ---- measuring -------------------------------------------------------------------------------------------------


def _descendants(pid: int) -> Iterator[int]:
    yield pid
    for file in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            for child in file.read_text().split():
                yield from _descendants(int(child))


def _shared_files(pid: int) -> Iterator[Path]:
    """Yield the open files that are memory: Ray's object store, and raysim's lines to actors."""
    for file in Path(f"/proc/{pid}/fd").glob("*"):
        with contextlib.suppress(OSError):
            if os.readlink(file).startswith(("/dev/shm/", "/memfd:")):
                yield file


def _memory(pids: list[int], files: list[Path]) -> tuple[int, int]:
    """Return the bytes of some processes together, and of Ray's own among them.

    These counters take no time to read. The proportional set size would stop each process while its pages are counted.
    """
    private, of_ray, code, shared = 0, 0, 0, {}
    for pid in pids:
        with contextlib.suppress(OSError, IndexError):  # it has ended
            status, command = (Path(f"/proc/{pid}/{name}").read_bytes() for name in ("status", "cmdline"))
            own, mapped = (1024 * int(status.split(n)[1].split()[0]) for n in (b"RssAnon:", b"RssFile:"))
            private, code = private + own, max(code, mapped)
            of_ray += 0 if any(word in command for word in OURS) else own
    for file in files:
        with contextlib.suppress(OSError):
            found = file.stat()
            shared[found.st_dev, found.st_ino] = 512 * found.st_blocks
    return private + code + sum(shared.values()), of_ray


def measure(words: list[str], module: str = "raysim.bench.large") -> dict[str, Any]:
    """Make one run in a new process, and return its figures with its peak memory, sampled 50 times a second."""
    environment = os.environ | {"OMP_NUM_THREADS": "1", "MKL_NUM_THREADS": "1"}
    command = [sys.executable, "-m", module, *words]
    peak, pids, files = (0, 0), [], []
    with tempfile.TemporaryFile("w+") as out, subprocess.Popen(command, stdout=out, env=environment) as run:
        for sample in itertools.count():
            if run.poll() is not None:
                break
            if not sample % 50:
                with contextlib.suppress(OSError):
                    pids = list(_descendants(run.pid))
                    files = [file for pid in pids for file in _shared_files(pid)]
            peak = max(peak, _memory(pids, files))
            time.sleep(0.02)
        if run.returncode:
            raise SystemExit(f"The run {' '.join(words)} failed with exit code {run.returncode}.")
        out.seek(0)
        return json.loads(out.readlines()[-1]) | {"peak": peak[0], "ray": peak[1]}


def _line(name: str, way: str, found: dict[str, Any]) -> str:
    who = "loop by hand" if way == "hand" else f"raysim, {way} actors" if int(way) else "raysim, in process"
    sizes = (f"{found[key] / 1e9:.2f}" if found.get(key) else "" for key in ("peak", "ray", "predicted"))
    seconds = statistics.median(found["seconds"][1:])  # the first round creates the state
    return f"| {name} | {who} | {found.get('form', '')} | {' | '.join(sizes)} | {seconds:.2f} |"


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("models", nargs="*", help=f"of {', '.join(CASES)}; by default the first two")
    parser.add_argument("--rule", choices=RULES, default="diloco", help=str(RULES))
    parser.add_argument("--ways", nargs="+", default=["hand", "0", "2"], help="hand, or a number of actors")
    parser.add_argument("--rounds", type=int, default=4, help="at least 2")
    parser.add_argument("--form", default="auto")
    parser.add_argument("--no-folder", action="store_true", help="write no run folder, and so no checkpoint")
    parser.add_argument("--one", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if set(args.models) - set(CASES) or args.rounds < 2:
        parser.error(f"name models of {', '.join(CASES)}, and at least 2 rounds")
    if not Path("/proc/thread-self/children").exists():
        parser.error("this system does not list the children of a process in /proc")
    if args.one == "hand":
        print(json.dumps(by_hand(CASES[args.models[0]], args.rule, args.rounds)))  # noqa: T201
    elif args.one:
        sim = simulation(CASES[args.models[0]], args.rule, args.rounds, int(args.one), args.form)
        with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
            print(json.dumps(by_raysim(sim, None if args.no_folder else Path(folder, "run"))))  # noqa: T201
    else:
        options = [f"--{name}={getattr(args, name)}" for name in ("rule", "rounds", "form")]
        options += ["--no-folder"] * args.no_folder
        print("| model | run | form | peak GB | of it Ray's own | predicted GB | seconds a round |")  # noqa: T201
        print("| --- | --- | --- | ---: | ---: | ---: | ---: |")  # noqa: T201
        for name, way in itertools.product(args.models or list(CASES)[:2], args.ways):
            print(_line(name, way, measure([name, f"--one={way}", *options])), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
