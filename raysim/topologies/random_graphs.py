"""Random connected graphs."""

from __future__ import annotations

import math
import random
from array import array
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated

import numpy as np
from pydantic import Field
from scipy.sparse import csr_array

from raysim._core import streams
from raysim._core.interfaces import Topology
from raysim._core.plugin import ConfigError, Count, CountOrZero
from raysim.topologies.weights import kept, metropolis_mixing_matrix

TRIES = 30
"""Maximum number of draws to get a connected graph."""
LONELY = 50
"""With more isolated clients on average, no draw is connected: the probability is e^-50."""
MOST = {"ErdosRenyi": 12_500_000, "RandomRegular": 5_000_000}
"""The largest number of edges, which take a few gigabytes and a minute; for ErdosRenyi as many as in ``Complete``."""


@dataclass(frozen=True)
class RandomRegular(Topology):
    """A random graph in which every client has ``degree`` neighbours, w = 1 / (degree + 1) each.

    Graphs are drawn until one is connected. They are expanders: β stays near (1 + 2 √(degree - 1)) / (degree + 1) for
    any number of clients (Friedman, A Proof of Alon's Second Eigenvalue Conjecture, 2008,
    https://arxiv.org/abs/cs/0405020).

    Paper: Kim, Vu, Generating Random Regular Graphs, 2003, https://doi.org/10.1145/780542.780576, as implemented in
    networkx.

    Args:
        degree: neighbours of each client, less than the number of clients; clients times degree must be even.
        seed: random seed of the graph, independent of the experiment's.
    """

    degree: Count
    seed: CountOrZero = 0

    def fit(self, clients: int) -> None:
        """Refuse a degree without a connected graph."""
        d = self.degree
        if clients == 1:
            raise ConfigError("RandomRegular needs at least 2 clients, got 1. Use Ring.")
        if d >= clients:
            raise ConfigError(
                f"RandomRegular.degree is {d}, but with {clients} clients each has at most {clients - 1} neighbours. "
                f"Use a degree of at most {clients - 1}."
            )
        if d * clients % 2:
            raise ConfigError(
                f"There is no graph of {clients} clients with {d} neighbours each: clients times degree must be "
                f"even. Use degree {d + 1} or another number of clients."
            )
        if d == 1 and clients > 2:
            raise ConfigError(
                "RandomRegular.degree is 1, which connects clients only in pairs. Use at least 2, better 3."
            )
        _reject_too_many_edges(
            self, clients, clients * d / 2, f"degree {max(1, 2 * MOST['RandomRegular'] // clients)}"
        )
        self.mixing(clients, 0)

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        return regular_mixing(self, clients)


@dataclass(frozen=True)
class ErdosRenyi(Topology):
    """A random graph in which any two clients are neighbours with ``probability``, with Metropolis weights.

    Graphs are drawn until one is connected, which needs a probability above about ln(n) / n. w_ij = 1 / max(d_i, d_j)
    for neighbours, where the degrees include the client itself; w_ii = 1 - Σ_j w_ij.

    Paper: Erdős, Rényi, On Random Graphs I, 1959, and Gilbert, Random Graphs, 1959,
    https://doi.org/10.1214/aoms/1177706098.

    Args:
        probability: probability of each edge, above 0.
        seed: random seed of the graph, independent of the experiment's.
    """

    probability: Annotated[float, Field(gt=0, le=1)]
    seed: CountOrZero = 0

    def fit(self, clients: int) -> None:
        """Refuse a probability with too many edges, or too few for a connected graph."""
        pairs = clients * (clients - 1) / 2
        most = MOST["ErdosRenyi"] / max(pairs, 1)
        digit = 10.0 ** math.floor(math.log10(most) - 1)
        _reject_too_many_edges(
            self, clients, self.probability * pairs, f"probability {digit * math.floor(most / digit):.2g}"
        )
        self.mixing(clients, 0)

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        return erdos_renyi_mixing(self, clients)


@kept(8)
def regular_mixing(topology: RandomRegular, clients: int) -> csr_array:
    """Return the mixing matrix of a connected random regular graph."""
    import networkx as nx

    draw = lambda seed: np.array(nx.random_regular_graph(topology.degree, clients, seed).edges, np.int64)
    return _draw_connected_graph(
        topology, clients, draw, "Use a degree of at least 3, another seed, or Ring for degree 2."
    )


@kept(8)
def erdos_renyi_mixing(topology: ErdosRenyi, clients: int) -> csr_array:
    """Return the mixing matrix of a connected random graph with independent edges."""
    p = max(topology.probability, 2.0**-53)  # so that log(1 - p) is not 0
    advice = f"Use a larger probability, such as {min(1.0, 2 * np.log(max(clients, 2)) / clients):.2g}."
    if clients * math.exp((clients - 1) * math.log1p(-min(p, 0.999))) > LONELY:
        raise ConfigError(f"{topology} leaves some of {clients:,} clients without a neighbour. {advice}")
    return _draw_connected_graph(
        topology, clients, lambda seed: _draw_independent_edges(clients, p, seed), advice
    )


def _draw_independent_edges(clients: int, probability: float, seed: int) -> np.ndarray:
    """Draw edges [E, 2] independently, like networkx's ``fast_gnp_random_graph`` but without its graph.

    It skips a geometrically distributed number of pairs from edge to edge (Batagelj, Brandes, Efficient Generation of
    Large Random Networks, 2005, https://doi.org/10.1103/PhysRevE.71.036113).
    """
    if probability >= 1:
        return np.stack(np.tril_indices(clients, -1), 1)
    draw, log, per = random.Random(seed).random, math.log, math.log(1.0 - probability)
    edges, v, w = array("q"), 1, -1
    while v < clients:
        w += 1 + int(log(1.0 - draw()) / per)
        while w >= v and v < clients:
            w -= v
            v += 1
        if v < clients:
            edges.extend((v, w))
    return np.frombuffer(edges, np.int64).reshape(-1, 2)


def _reject_too_many_edges(topology: Topology, clients: int, edges: float, most: str) -> None:
    """Refuse a graph that would take too much memory and time."""
    name = type(topology).__name__
    if edges > MOST[name]:
        raise ConfigError(
            f"{topology} with {clients:,} clients has {edges:,.0f} edges, but at most {MOST[name]:,} are possible. Use "
            f"{most} at most, or StaticExponential, which mixes as fast with few neighbours."
        )


def _draw_connected_graph(
    topology: RandomRegular | ErdosRenyi, clients: int, draw: Callable[[int], np.ndarray], advice: str
) -> csr_array:
    """Return Metropolis weights of the first connected graph among ``draw(seed)`` for fixed seeds."""
    from scipy.sparse.csgraph import connected_components  # imported late, because it is slow

    for attempt in range(TRIES):
        key = streams.key(topology.seed, "topology", attempt)
        edges = draw(int(key) & 0x7FFFFFFF).reshape(-1, 2)
        matrix = metropolis_mixing_matrix(clients, edges[:, 0], edges[:, 1])
        if connected_components(matrix, directed=False, return_labels=False) == 1:
            return matrix
    raise ConfigError(f"None of {TRIES} draws of {topology} with {clients} clients is connected. {advice}")
