"""A decoder of 30 million parameters, beside a loop by hand: ``raysim bench decoder``. Linux only.

Both train the same network with AdamW and clipping, on one thread, and evaluate it at the start and at the end. Each
measurement has a fresh process. The corpus is a shard of random tokens under many names, so that it takes little
disk.
"""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import Tensor, nn

from raysim._core import streams
from raysim._core.interfaces import Dataset
from raysim._core.losses import CrossEntropy
from raysim._tools.bench.large_models import by_raysim
from raysim._tools.bench.timing_helpers import call_in_process, time_call
from raysim.models.decoder import Decoder

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

MODEL, VOCABULARY = Decoder(width=384, depth=6, tied=True), 50_257
LENGTH, BATCH, TESTED = 128, 2, 4  # tokens in a window; windows in a step, and in an evaluation
SHARD = 10_000_000  # tokens
LR, DECAY, CLIP = 4e-4, 0.1, 1.0
CASES = {"diloco": (4, 2), "parallel": (4, 1), "alone": (1, 4)}
"""Workers, and the steps of each in a round."""


def write_corpus(folder: Path, shards: int) -> None:
    """Write shards of tokens without a header."""
    for name, count in (("val.bin", TESTED * LENGTH + 1), ("train_0.bin", SHARD)):
        streams.integers(streams.key(name), VOCABULARY, count).numpy().astype(np.uint16).tofile(folder / name)
    for number in range(1, shards):
        os.link(folder / "train_0.bin", folder / f"train_{number}.bin")


class DecoderLoop:
    """A loop with torch's fused AdamW that holds no more than its method needs.

    All workers use one network and its gradient in turn. Under DiLoCo each has its own AdamW, beside the global model,
    the sum of their changes and the outer momentum. Data-parallel workers add up their gradients for a single AdamW.

    Args:
        case: one of ``CASES``.
        corpus: its folder.
    """

    def __init__(self, case: str, corpus: Path) -> None:
        like = np.zeros((1, LENGTH), np.int64)
        diloco = case == "diloco"
        self.net = MODEL.build(Dataset(like, like, like, like, CrossEntropy(), VOCABULARY))
        self.parameters = list(self.net.parameters())
        self.shards = sorted(corpus.glob("train_*"))
        self.workers, self.steps = CASES[case]
        self.test = corpus / "val.bin"
        self.inner = [
            torch.optim.AdamW(self.parameters, LR, (0.9, 0.95), weight_decay=DECAY, fused=True)
            for _ in range(self.workers if diloco else 1)
        ]
        self.shared = [p.detach().clone() for p in self.parameters] if diloco else []
        self.outer = torch.optim.SGD(self.shared, 0.7, 0.9, nesterov=True) if diloco else None
        self.sums = list(map(torch.zeros_like, self.shared))

    def run(self, rounds: int) -> dict[str, Any]:
        """Return the seconds of each round, and the last test loss."""
        self._evaluate()
        if self.outer:
            seconds = [time_call(self._run_diloco_round, self.outer) for _ in range(rounds)]
        else:
            seconds = [time_call(self._train, self.inner[0], self.workers) for _ in range(rounds)]
        return {"seconds": seconds, "loss": self._evaluate()}

    def _run_diloco_round(self, outer: torch.optim.Optimizer) -> None:
        for optimizer in self.inner:
            for p, start in zip(self.parameters, self.shared, strict=True):
                p.data.copy_(start)
            self._train(optimizer, 1)
            for total, p, start in zip(self.sums, self.parameters, self.shared, strict=True):
                start.grad = total.add_(p.data.sub_(start), alpha=-1 / self.workers)
        outer.step()
        outer.zero_grad(set_to_none=False)

    def _train(self, optimizer: torch.optim.Optimizer, batches: int) -> None:
        for _ in range(self.steps):
            for shard in torch.randint(len(self.shards), (batches,)).tolist():
                starts = torch.randint(SHARD - LENGTH, (BATCH,)).numpy()
                (self._loss(self.shards[shard], starts) / batches).backward()
            nn.utils.clip_grad_norm_(self.parameters, CLIP)
            optimizer.step()
            optimizer.zero_grad()

    @torch.no_grad()
    def _evaluate(self) -> float:
        for p, start in zip(self.parameters, self.shared, strict=False):
            p.copy_(start)
        starts = LENGTH * np.arange(TESTED).reshape(-1, BATCH)
        return statistics.mean(self._loss(self.test, some).item() for some in starts)

    def _loss(self, file: Path, starts: np.ndarray) -> Tensor:
        mapped = np.memmap(file, np.uint16, "r")  # mapped per batch, so that read pages do not pile up
        rows = torch.from_numpy(mapped[starts[:, None] + np.arange(LENGTH + 1)].astype(np.int64))
        return nn.functional.cross_entropy(self.net(rows[:, :-1]).flatten(0, 1), rows[:, 1:].flatten())


def simulation(case: str, corpus: Path, rounds: int) -> Simulation:
    """Return the same experiment for raysim. Data-parallel workers clip their own gradients, and not their mean."""
    # Imported here, since the loop by hand should not pay for them.
    from raysim._core.local_training_settings import Local
    from raysim._core.placement import Placement
    from raysim._experiment.simulation import Simulation
    from raysim.data import Corpus
    from raysim.data.partitions import IID
    from raysim.optimizers import SGD, AdamW
    from raysim.rules import Averaging, DiLoCo

    workers, steps = CASES[case]
    adamw = AdamW(lr=LR, beta2=0.95, weight_decay=DECAY)
    inner = SGD(lr=1.0) if case == "parallel" else adamw
    return Simulation(
        data=Corpus(str(corpus), VOCABULARY, LENGTH),
        partition=IID(workers),
        model=MODEL,
        rule={"parallel": Averaging(adamw), "alone": Averaging()}.get(case) or DiLoCo(),
        local=Local(inner, steps=steps, batch_size=BATCH, keep_state=inner is adamw, clip_norm=CLIP),
        rounds=rounds,
        evaluate_every=rounds,
        placement=Placement(threads=1, device="cpu"),
    )


def measure(case: str, way: str, corpus: str, rounds: int, no_folder: bool) -> dict[str, Any]:
    """Train in this process; ``way`` is "hand" or "raysim"."""
    if way == "hand":
        return DecoderLoop(case, Path(corpus)).run(rounds)
    return by_raysim(simulation(case, Path(corpus), rounds), no_folder)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table."""
    parser = argparse.ArgumentParser("raysim bench decoder", description=__doc__)
    parser.add_argument("cases", nargs="*", help=f"of {', '.join(CASES)}; by default all")
    parser.add_argument("--ways", nargs="+", choices=["hand", "raysim"], default=["hand", "raysim"])
    parser.add_argument("--shards", nargs="+", type=int, default=[100], help=f"of {SHARD:,} tokens each")
    parser.add_argument("--rounds", type=int, default=4, help="at least 2")
    parser.add_argument("--no-folder", action="store_true", help="write no run folder, and so no checkpoint")
    args = parser.parse_args(arguments)
    if set(args.cases) - set(CASES) or args.rounds < 2 or min(args.shards) < 1:
        parser.error(f"name cases of {', '.join(CASES)}, at least 2 rounds and at least 1 shard")
    print("| case | tokens of the corpus | run | peak GB | tokens a second |")  # noqa: T201
    print("| --- | ---: | --- | ---: | ---: |")  # noqa: T201
    for shards in args.shards:
        with tempfile.TemporaryDirectory(prefix="raysim-") as corpus:
            write_corpus(Path(corpus), shards)
            options = (corpus, args.rounds, args.no_folder)
            for case, way in itertools.product(args.cases or CASES, args.ways):
                found, peak = call_in_process(
                    "raysim._tools.bench.decoder_model_timing", "measure", case, way, *options
                )
                workers, steps = CASES[case]
                # The first round creates the state.
                rate = workers * steps * BATCH * LENGTH / statistics.median(found["seconds"][1:])
                line = f"| {case} | {shards * SHARD:,} | {way} | {peak.total / 1e9:.3f} | {rate:.0f} |"
                print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
