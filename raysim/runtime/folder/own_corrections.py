"""What the releases up to the fifth got wrong with the user's own loaders and functions."""

from __future__ import annotations

from collections.abc import Iterator

from raysim.data.given_loaders import GivenLoaders
from raysim.engine.own import generators
from raysim.runtime.guessed_loss import runs_across_examples
from raysim.runtime.prepare import Prepared


def wrong_own_code_in_format_5(ready: Prepared) -> Iterator[str]:
    """Yield the faults that a run had. Wrong weights of clients change its data: see ``reader_corrections.py``."""
    sim = ready.simulation
    if sim.local.train and sim.evaluation.function is None and runs_across_examples(ready):
        yield "a network that takes time as the first axis was measured across the test examples"
    if sim.local.is_own and generators.found_in(ready.setup.module):
        yield "a random generator in the network drew the same numbers for every client and round"
    if _had_unseeded_generators(ready):
        yield "random generators in a function or deep inside a data set were not seeded"


def _had_unseeded_generators(ready: Prepared) -> bool:
    """Return whether the functions or the first client's data reach a generator that was not found."""
    sim = ready.simulation
    functions = [part.code() for part in (sim.local.train, sim.evaluation.function) if part]
    if any(generators.is_generator(found) for found in generators.found_in(functions).values()):
        return True
    items = ready.setup.dataset.items
    if items is None or not functions:
        return False
    found = generators.found_in(items(*ready.shards.start_N[:2].tolist()))
    was_seeded = lambda place: isinstance(place, int) and isinstance(items, GivenLoaders)
    return any(generators.is_generator(each) and not was_seeded(place) for place, each in found.items())
