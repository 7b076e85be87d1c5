"""Times the quick start from the shell, in one process and on two actors in turn.

    [PYTHONPATH=TREE] python tests/benchmarks/quick_start.py [PAIRS]

TREE is the absolute path of another checkout to time. A first short run fills Python's caches, and is not counted.

With 0.10.0 on two cores of an AMD EPYC, three pairs gave 3.0 s in one process and 6.9 s on two actors.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

FILE = Path(__file__).resolve().parents[2] / "examples" / "quickstart.yaml"


def time_run(*overrides):
    """Print the seconds until round 1 has ended and until the command has, and return the latter."""
    command = [sys.executable, "-um", "raysim._tools.cli", "run", str(FILE), *overrides]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with tempfile.TemporaryDirectory() as folder:
        begin = time.perf_counter()
        with subprocess.Popen(command, cwd=folder, **output) as program:
            lines = {line: time.perf_counter() - begin for line in program.stdout}
        seconds = time.perf_counter() - begin
    if program.returncode:
        sys.exit("".join(lines))
    first = next(at for line, at in lines.items() if line.startswith("round 1/"))
    print(f"{' '.join(overrides)}: {seconds:.1f} s, round 1 after {first:.1f} s", flush=True)
    return seconds


def main(pairs=3):
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    time_run("rounds=2")
    ratios = []
    for _ in range(pairs):
        alone = time_run("placement.actors=0")
        ratios.append(time_run("placement.actors=2") / alone)
    print(
        f"actors over one process: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    )


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
