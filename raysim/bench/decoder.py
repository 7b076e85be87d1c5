"""A decoder of 30 million parameters, beside a loop by hand: ``python -m raysim.bench.decoder``. Linux only.

Both train the same network with AdamW and clipping, on one thread, and evaluate it at the start and at the end. Each
measurement has a fresh process; memory is measured as in ``large.py``. The corpus is a shard of random tokens under
many names, so that it takes little disk.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import Tensor, nn

from raysim.bench.large import by_raysim, measure
from raysim.core.interfaces import Dataset
from raysim.core.losses import CrossEntropy
from raysim.models.decoder import Decoder

if TYPE_CHECKING:
    from raysim.simulation import Simulation

MODEL, VOCABULARY = Decoder(width=384, depth=6, tied=True), 50_257
LENGTH, BATCH, TESTED = 128, 2, 4  # tokens in a window; windows in a step, and in an evaluation
SHARD = 10_000_000  # tokens
LR, DECAY, CLIP = 4e-4, 0.1, 1.0
CASES = {"diloco-4": (4, 2), "diloco-8": (8, 1), "parallel": (4, 1), "alone": (1, 4)}
"""Workers, and the steps of each in a round."""


def write_corpus(folder: Path, shards: int) -> None:
    """Write shards of tokens without a header."""
    generator = np.random.default_rng(0)
    for name, count in (("val.bin", TESTED * LENGTH + 1), ("train_0.bin", SHARD)):
        generator.integers(VOCABULARY, size=count, dtype=np.uint16).tofile(folder / name)
    for number in range(1, shards):
        os.link(folder / "train_0.bin", folder / f"train_{number}.bin")


def by_hand(case: str, corpus: Path, rounds: int) -> dict[str, Any]:
    """Train with torch's fused AdamW, holding no more than the method needs.

    All workers use one network and its gradient in turn. Under DiLoCo each has its own AdamW, beside the shared model,
    the sum of their changes and the outer momentum. Data-parallel workers add up their gradients for a single AdamW.
    """
    (workers, steps), generator = CASES[case], np.random.default_rng(0)
    like = np.zeros((1, LENGTH), np.int64)
    net = MODEL.build(Dataset(like, like, like, like, CrossEntropy(), VOCABULARY))
    own, shards = list(net.parameters()), sorted(corpus.glob("train_*"))
    adamw = lambda: torch.optim.AdamW(own, LR, (0.9, 0.95), weight_decay=DECAY, fused=True)

    def loss_at(file: Path, starts: np.ndarray) -> Tensor:
        mapped = np.memmap(file, np.uint16, "r")  # anew each time, or the pages read would add up
        rows = torch.from_numpy(mapped[starts[:, None] + np.arange(LENGTH + 1)].astype(np.int64))
        return nn.functional.cross_entropy(net(rows[:, :-1]).flatten(0, 1), rows[:, 1:].flatten())

    @torch.no_grad()
    def evaluate() -> float:
        starts = LENGTH * np.arange(TESTED).reshape(-1, BATCH)
        return statistics.mean(loss_at(corpus / "val.bin", some).item() for some in starts)

    def step(optimizer: torch.optim.Optimizer, batches: int) -> None:
        for _ in range(batches):
            file, starts = (
                shards[generator.integers(len(shards))],
                generator.integers(SHARD - LENGTH, size=BATCH),
            )
            (loss_at(file, starts) / batches).backward()
        nn.utils.clip_grad_norm_(own, CLIP)
        optimizer.step()
        optimizer.zero_grad()

    if case.startswith("diloco"):
        shared, inner = [p.detach().clone() for p in own], [adamw() for _ in range(workers)]
        sums, outer = list(map(torch.zeros_like, shared)), torch.optim.SGD(shared, 0.7, 0.9, nesterov=True)

        def round() -> None:
            for optimizer in inner:
                for _ in range(steps):
                    step(optimizer, 1)
                for total, p, start in zip(sums, own, shared, strict=True):
                    start.grad = total.add_(p.data.sub_(start), alpha=-1 / workers)
                    p.data.copy_(start)
            outer.step()
            outer.zero_grad(set_to_none=False)
            for p, start in zip(own, shared, strict=True):
                p.data.copy_(start)
    else:
        single = adamw()

        def round() -> None:
            for _ in range(steps):
                step(single, workers)

    evaluate()
    seconds = []
    for _ in range(rounds):
        begin = time.perf_counter()
        round()
        seconds.append(time.perf_counter() - begin)
    return {"seconds": seconds, "loss": evaluate()}


def simulation(case: str, corpus: Path, rounds: int) -> Simulation:
    """Return the same experiment for raysim. Data-parallel workers clip their own gradients, and not their mean."""
    # Imported here, since the loop by hand should not pay for them.
    from raysim.core.local import Local
    from raysim.core.placement import Placement
    from raysim.data import Corpus
    from raysim.data.partitions import IID
    from raysim.optimizers import SGD, AdamW
    from raysim.rules import Averaging, DiLoCo
    from raysim.simulation import Simulation

    (workers, steps), adamw = CASES[case], AdamW(lr=LR, beta2=0.95, weight_decay=DECAY)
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


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", help=f"of {', '.join(CASES)}; by default all")
    parser.add_argument("--ways", nargs="+", choices=["hand", "raysim"], default=["hand", "raysim"])
    parser.add_argument("--shards", nargs="+", type=int, default=[100], help=f"of {SHARD:,} tokens each")
    parser.add_argument("--rounds", type=int, default=4, help="at least 2")
    parser.add_argument("--no-folder", action="store_true", help="write no run folder, and so no checkpoint")
    parser.add_argument("--corpus", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if set(args.cases) - set(CASES) or args.rounds < 2 or min(args.shards) < 1:
        parser.error(f"name cases of {', '.join(CASES)}, at least 2 rounds and at least 1 shard")
    if args.corpus:
        one = args.cases[0], args.corpus, args.rounds
        with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
            place = None if args.no_folder else Path(folder, "run")
            found = by_hand(*one) if args.ways == ["hand"] else by_raysim(simulation(*one), place)
        print(json.dumps(found))  # noqa: T201
        return
    print("| case | tokens of the corpus | run | peak GB | tokens a second |")  # noqa: T201
    print("| --- | ---: | --- | ---: | ---: |")  # noqa: T201
    for shards in args.shards:
        with tempfile.TemporaryDirectory(prefix="raysim-") as corpus:
            write_corpus(Path(corpus), shards)
            options = [f"--corpus={corpus}", f"--rounds={args.rounds}", *["--no-folder"] * args.no_folder]
            for case, way in ((case, way) for case in args.cases or CASES for way in args.ways):
                found = measure([case, f"--ways={way}", *options], "raysim.bench.decoder")
                workers, steps = CASES[case]
                # The first round creates the state.
                rate = workers * steps * BATCH * LENGTH / statistics.median(found["seconds"][1:])
                line = f"| {case} | {shards * SHARD:,} | {way} | {found['peak'] / 1e9:.3f} | {rate:.0f} |"
                print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
