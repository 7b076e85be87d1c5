"""A perceptron of some million parameters. As a program, this prints the memory that a run of it takes."""

import itertools
import sys
from pathlib import Path

import raysim as rs
from raysim._report.events import Ready
from raysim._tools.bench import large_models

WIDTHS = (1024, 4096, 1024, 10)
VECTOR = 4 * sum((a + 1) * b for a, b in itertools.pairwise(WIDTHS))
CASE = large_models.LargeModelCase(workers=4, batch=2)


def experiment(rounds=2):
    """The benchmark's, with a smaller perceptron."""
    sim = large_models.simulation(CASE, "diloco", rounds, 0, "inplace")
    return sim.replaced(model=rs.models.MLP(hidden=WIDTHS[1:-1]))


def print_growth(folder):
    """Print by how many vectors a run grows once it is ready, with its checkpoints."""
    resident = lambda key: 1024 * int(Path("/proc/self/status").read_text().split(key)[1].split()[0])
    marks = []

    def watch(event):
        if isinstance(event, Ready):
            Path("/proc/self/clear_refs").write_text("5")  # resets the peak
            marks[:] = [resident("VmRSS:")]
        elif event.kind == "checkpoint":
            marks.append(resident("VmHWM:"))

    experiment().replaced(checkpoint_every=1).run(folder, on_event=watch)
    print((marks[-1] - marks[0]) / VECTOR)


if __name__ == "__main__":
    print_growth(sys.argv[1])
