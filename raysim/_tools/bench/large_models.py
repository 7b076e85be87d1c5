"""Memory and speed on large models, beside a loop by hand: ``raysim bench large``. Linux only.

Every measurement has a fresh process, and every process that trains has one thread. The memory of a run includes Ray's
own processes, which train nothing; their part is also listed.
"""

from __future__ import annotations

import argparse
import functools
import itertools
import statistics
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import torch
from torch import Tensor, nn

from raysim._report.events import Event, Ready
from raysim._tools.bench.timing_helpers import (
    HAS_COUNTERS,
    ProcessMemory,
    RoundTimer,
    Stopwatch,
    call_in_process,
)

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

STEPS = 2
ADAMW = {"lr": 4e-4, "weight_decay": 0.1}
RULES = {
    "diloco": "DiLoCo, with AdamW whose state workers keep",
    "fedavg": "Averaging, with SGD",
    "fedadam": "Averaging, with SGD, and Adam at the server",
}


class LargeModelCase(NamedTuple):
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
    "perceptron": LargeModelCase(8, 32),
    "llama-29m": LargeModelCase(8, 2, (19_200, 512, 1408, 6, 8, 8)),
    "llama-135m": LargeModelCase(4, 2, (49_152, 576, 1536, 30, 9, 3)),
}


def network(llama: tuple[int, ...]) -> nn.Module:
    """Return a Llama of these sizes with random weights, or the perceptron."""
    if not llama:
        layers = [(nn.Linear(*sizes), nn.ReLU()) for sizes in itertools.pairwise(WIDTHS)]
        return nn.Sequential(*list(itertools.chain(*layers))[:-1])
    from transformers import LlamaConfig, LlamaForCausalLM

    sizes: dict[str, Any] = dict(zip(LLAMA, llama, strict=True))
    return LlamaForCausalLM(LlamaConfig(**sizes, tie_word_embeddings=True, use_cache=False))


def examples(case: LargeModelCase, batches: int) -> tuple[Tensor, Tensor]:
    """Return random inputs and targets."""
    generator = torch.Generator().manual_seed(batches)
    n = batches * case.batch
    if not case.llama:
        return torch.randn(n, WIDTHS[0], generator=generator), torch.arange(n) % WIDTHS[-1]
    tokens = torch.randint(case.llama[0], (n, TOKENS + 1), generator=generator)
    return tokens[:, :-1].contiguous(), tokens[:, 1:].contiguous()


def train_pytorch_baseline(case: LargeModelCase, rule: str, rounds: int) -> dict[str, Any]:
    """Train with ``torch.optim``: one network that the workers use in turn, and an optimiser for each."""
    net = network(case.llama)
    parameters = list(net.parameters())
    shared = [p.detach().clone() for p in parameters]
    if rule == "diloco":
        inner = [torch.optim.AdamW(parameters, betas=(0.9, 0.95), **ADAMW) for _ in range(case.workers)]  # type: ignore[arg-type]
        outer = torch.optim.SGD(shared, lr=0.7, momentum=0.9, nesterov=True)
    else:
        inner = [torch.optim.SGD(parameters, lr=0.01)] * case.workers
        outer = torch.optim.SGD(shared, lr=1.0) if rule == "fedavg" else torch.optim.Adam(shared, lr=1e-4)
    batches = list(zip(*(t.split(case.batch) for t in examples(case, case.workers * STEPS)), strict=True))
    sums = [torch.zeros_like(p) for p in shared]
    seconds = []
    for _ in range(rounds):
        stopwatch = Stopwatch()
        for worker, optimizer in enumerate(inner):
            for p, start in zip(parameters, shared, strict=True):
                p.data.copy_(start)
            for x, y in batches[worker * STEPS : (worker + 1) * STEPS]:
                optimizer.zero_grad()
                out = net(x).logits if case.llama else net(x)
                nn.functional.cross_entropy(out.flatten(0, -2), y.flatten()).backward()
                optimizer.step()
            for total, p, start in zip(sums, parameters, shared, strict=True):
                total.add_(p.data.sub_(start), alpha=-1 / case.workers)
        for start, total in zip(shared, sums, strict=True):
            start.grad = total
        outer.step()
        outer.zero_grad(set_to_none=False)
        seconds.append(stopwatch.seconds())
    return {"seconds": seconds}


def simulation(case: LargeModelCase, rule: str, rounds: int, actors: int, form: Any = "auto") -> Simulation:
    """Return the same experiment for raysim. It is evaluated on one batch, at the start and at the end."""
    # Imported here, since the loop by hand should not pay for them.
    from raysim._clients.backend_choice import Execution
    from raysim._core.local_training_settings import Local
    from raysim._core.placement import Placement
    from raysim._experiment.simulation import Simulation
    from raysim.data import Arrays
    from raysim.data.partitions import IID
    from raysim.models import Custom
    from raysim.optimizers import SGD, Adam, AdamW
    from raysim.rules import Averaging, DiLoCo

    sgd = SGD(lr=0.01)
    adamw = AdamW(beta2=0.95, **ADAMW)
    server = Adam(lr=1e-4) if rule == "fedadam" else None
    diloco = rule == "diloco"
    classes = case.llama[0] if case.llama else WIDTHS[-1]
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


def by_raysim(sim: Simulation, no_folder: bool) -> dict[str, Any]:
    """Run an experiment as a user does; return the seconds of each round, the form and the predicted memory."""
    timer = RoundTimer()
    found: dict[str, Any] = {"seconds": timer.seconds}

    def watch(event: Event) -> None:
        timer(event)
        if isinstance(event, Ready):
            found.update(form=event.form, predicted=event.memory)

    with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
        sim.run(None if no_folder else Path(folder, "run"), progress=False, on_event=watch)
    return found


def measure(name: str, way: str, rule: str, rounds: int, form: str, no_folder: bool) -> dict[str, Any]:
    """Train a model in this process; ``way`` is "hand" or a number of actors."""
    if way == "hand":
        return train_pytorch_baseline(CASES[name], rule, rounds)
    return by_raysim(simulation(CASES[name], rule, rounds, int(way), form), no_folder)


def _format_table_row(name: str, way: str, found: dict[str, Any], peak: ProcessMemory) -> str:
    who = {"hand": "loop by hand", "0": "raysim, in process"}.get(way, f"raysim, {way} actors")
    sizes = (f"{size / 1e9:.2f}" if size else "" for size in (peak.total, peak.ray, found.get("predicted")))
    seconds = statistics.median(found["seconds"][1:])  # the first round creates the state
    return f"| {name} | {who} | {found.get('form', '')} | {' | '.join(sizes)} | {seconds:.2f} |"


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table."""
    parser = argparse.ArgumentParser("raysim bench large", description=__doc__)
    parser.add_argument("models", nargs="*", help=f"of {', '.join(CASES)}; by default the first two")
    parser.add_argument("--rule", choices=RULES, default="diloco", help=str(RULES))
    parser.add_argument("--ways", nargs="+", default=["hand", "0", "2"], help="hand, or a number of actors")
    parser.add_argument("--rounds", type=int, default=4, help="at least 2")
    parser.add_argument("--backend", "--form", dest="form", default="auto")
    parser.add_argument("--no-folder", action="store_true", help="write no run folder, and so no checkpoint")
    args = parser.parse_args(arguments)
    if set(args.models) - set(CASES) or args.rounds < 2:
        parser.error(f"name models of {', '.join(CASES)}, and at least 2 rounds")
    if not all(way == "hand" or way.isdecimal() for way in args.ways):
        parser.error("each of --ways is hand, or a number of actors")
    if not HAS_COUNTERS:
        parser.error("the memory of several processes can be measured only on Linux")
    print("| model | run | backend | peak GB | of it Ray's own | predicted GB | seconds a round |")  # noqa: T201
    print("| --- | --- | --- | ---: | ---: | ---: | ---: |")  # noqa: T201
    options = (args.rule, args.rounds, args.form, args.no_folder)
    for name, way in itertools.product(args.models or list(CASES)[:2], args.ways):
        found, peak = call_in_process("raysim._tools.bench.large_models", "measure", name, way, *options)
        print(_format_table_row(name, way, found, peak), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
