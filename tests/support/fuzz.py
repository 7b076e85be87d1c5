"""Mutated experiments, studies, sweeps, probes and clusters: each is read and built, and must be accepted or explained.

    python -m tests.support.fuzz 2000          # so many files, from seed 0
    python -m tests.support.fuzz 2000 7        # another seed
    python -m tests.support.fuzz 1 7 1234      # file 1234 of that seed alone, printed

A file is one of raysim's own with a few mutations of its text, of the tree it holds, or of overrides. What is cheap is
also loaded: data, partition and model. Anything but success, ConfigError and DataError is a fault, and so is a case
that takes longer than ``SECONDS``, or a message of several lines.
"""

from __future__ import annotations

import collections
import contextlib
import random
import resource
import signal
import sys
import tempfile
import time
import traceback
import warnings
from pathlib import Path

import yaml

import raysim as rs
from raysim._tools.planning import machine_specs
from tests.support.mutations import override_of, text_mutated, tree_mutated

ROOT = Path(__file__).parents[2]
FILES = sorted(
    [
        *ROOT.glob("examples/[!p]*/*.yaml"),
        *ROOT.glob("examples/*.yaml"),
        *ROOT.glob("raysim/_jobs/study/*.yaml"),
        *ROOT.glob("cluster/*.yaml"),
    ]
)
SECONDS = 20.0  # a hang; the valid study of all rules alone takes 5 to 7 s on a slow core
CHEAP = 100_000  # numbers of a data set that is also loaded


def case(seed: int, number: int) -> tuple[Path, str, list[str]]:
    """A file, its mutated text, and overrides."""
    rng = random.Random(f"{seed} {number}")
    file = rng.choice(FILES)
    text, overrides = file.read_text(), []
    tree = next(yaml.safe_load_all(text))
    kind = rng.choice(["text", "tree", "tree", "overrides"])
    for _ in range(rng.choice([1, 1, 2, 4])):
        if kind == "text":
            text = text_mutated(rng, text) or "a"
        elif kind == "tree":
            tree_mutated(rng, tree)
        else:
            overrides.append(override_of(rng, tree))
    if kind == "tree":
        text = yaml.safe_dump(tree, sort_keys=False)
    return file, text, overrides


# ---- trying ----------------------------------------------------------------------------------------------------------


def build(file: Path, text: str, overrides: list[str]) -> None:
    """Read and build what a file holds, as its command would; load what is cheap."""
    if file.parent.name == "cluster":
        with tempfile.TemporaryDirectory() as folder:
            (Path(folder) / file.name).write_bytes(text.encode(errors="surrogatepass"))
            machine_specs.read(Path(folder) / file.name, 2)
        return
    given = file.read_text()
    if "\nstudy:" in given:
        study = rs.Study.from_yaml(text, overrides, file.stem)
        study.experiments()
        found = list(study.variants.values())[:3]
    elif "\nsweep:" in given:
        rs.tuning.sweep_from_yaml(text, overrides, None, file)
        return
    elif "\nregimes:" in given:
        found = list(rs.tuning.Regimes.from_yaml(text, overrides, file.stem).variants.values())[:3]
    else:
        found = [rs.Simulation.from_yaml(text, overrides, file.stem)]
    for simulation in found:
        simulation.to_yaml()
        repr(simulation)
    if _cheap(found[0]):
        dataset, _ = found[0].load()
        found[0].initial_model(dataset)


def _cheap(simulation: rs.Simulation) -> bool:
    """Whether loading takes little, or is refused before it takes much."""
    made = simulation.data.numbers()
    sizes = made and (made < CHEAP or made > 1e12)
    fields = [v if isinstance(v, tuple) else (v,) for v in vars(simulation.model).values()]
    widest = max((v for values in fields for v in values if isinstance(v, int)), default=0)
    return bool(sizes) and not 1000 < widest < 1e10


class Slow(BaseException):
    """A case took too long; no code may catch it by accident."""


@contextlib.contextmanager
def limited(seconds: float):
    """Inside, whatever takes longer is stopped: by the clock of this process, as other work may keep it waiting."""

    def stop(*_: object) -> None:
        raise Slow

    before = signal.signal(signal.SIGPROF, stop)
    signal.setitimer(signal.ITIMER_PROF, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)


def outcome(seed: int, number: int) -> tuple[str, str]:
    """How a case ended: accepted, refused, raw, slow or untidy, and what was said."""
    try:
        with limited(SECONDS), warnings.catch_warnings():
            warnings.simplefilter("ignore")
            build(*case(seed, number))
    except (rs.ConfigError, rs.DataError) as error:
        said = str(error)
        return ("untidy" if "\n" in said or len(said) > 3000 else "refused"), said
    except Slow:
        return "slow", f"more than {SECONDS:g} s"
    except Exception:
        return "raw", traceback.format_exc()
    return "accepted", ""


def run(number: int, seed: int = 0) -> tuple[collections.Counter, list[str]]:
    """Many cases: how often each outcome came, and every fault."""
    counts, faults = collections.Counter(), []
    for i in range(number):
        kind, said = outcome(seed, i)
        counts[kind] += 1
        if kind in ("raw", "slow", "untidy"):
            faults.append(f"{kind}: python -m tests.support.fuzz 1 {seed} {i}\n{said}")
    return counts, faults


def main() -> None:
    """Count outcomes, and show faults."""
    number, seed, only = (
        int(argument) for argument in [*sys.argv[1:], *["1000", "0", "-1"][len(sys.argv) - 1 :]]
    )
    if only >= 0:
        file, text, overrides = case(seed, only)
        print(file, overrides, text, *outcome(seed, only), sep="\n")
        return
    start = time.monotonic()
    counts, faults = run(number, seed)
    print(*faults, sep="\n")
    used = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1e6
    print(f"{number} files in {time.monotonic() - start:.0f} s, {used:.1f} GB at most: {dict(counts)}")
    sys.exit(bool(faults))


if __name__ == "__main__":
    main()
