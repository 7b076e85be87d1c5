"""A given graph."""

from __future__ import annotations

import copy
import functools
import os
import re
import warnings
from dataclasses import dataclass
from typing import Any

import numpy as np
from scipy.sparse import csr_array

from raysim._core.files.tables.name_matching import natural_argsort
from raysim._core.interfaces import Topology
from raysim._core.plugin import ConfigError, shown
from raysim._core.values_by_client_name import ClientNames
from raysim._core.warning_categories import DataWarning
from raysim.topologies.edge_files import edges_in_file
from raysim.topologies.edge_lists import Node, to_edge_list
from raysim.topologies.weights import metropolis_mixing_matrix, read_only


@dataclass(frozen=True)
class Graph(Topology):
    """Your own undirected, connected graph, with Metropolis weights.

    w_ij = 1 / max(d_i, d_j) for neighbours, where the degrees include the client itself; w_ii = 1 - Σ_j w_ij. An edge
    that is given twice counts once, and loops are ignored. For weights of your own use ``ExplicitMixing``.

    Each node is a client. If the nodes have the names of the clients, such as the values of ``Table.clients``, they are
    matched by name. Otherwise the sorted nodes go to the clients in their order. A file is read at once, and the run
    stores its edges.

    Paper: Xiao, Boyd, Lall, A Scheme for Robust Distributed Sensor Fusion Based on Average Consensus, 2005,
    https://doi.org/10.1109/IPSN.2005.1440896.

    Args:
        edges: a list of at most 100,000 pairs of nodes, which are integers or names; or a text file with a pair on each
            line, an adjacency list or an adjacency matrix. Separators, titles, a header, a line of counts and comments
            after # or % are recognised. In Python also a networkx graph, an array or a DataFrame. A first line 0,1 is
            an edge, with a warning if it could also be the header that pandas writes.
    """

    example_fields = ({"edges": [[0, 1], [1, 2], [2, 3], [3, 0], [0, 2]]},)

    edges: str | tuple[tuple[int | str, int | str], ...]

    def __post_init__(self) -> None:
        """Convert what was given to pairs, then check as usual."""
        if isinstance(self.edges, (str, os.PathLike)):
            edges = edges_in_file(os.fspath(self.edges))
        else:
            edges = to_edge_list(self.edges)
        object.__setattr__(self, "edges", edges)
        super().__post_init__()

    def __repr__(self) -> str:
        return f"Graph({len(self._sorted_nodes):,} nodes, {(self._weights.nnz - len(self._sorted_nodes)) // 2:,} edges)"

    def check(self) -> None:
        """Require a connected graph."""
        from scipy.sparse.csgraph import connected_components  # imported late, because it is slow

        parts, part_N = connected_components(self._weights, directed=False)
        if parts > 1:
            apart = self._sorted_nodes[int((part_N != part_N[0]).argmax())]
            raise ConfigError(
                f"Graph.edges is not connected: it has {parts} parts, "
                f"so the nodes {self._sorted_nodes[0]!r} and {apart!r} "
                "never agree. Connect the parts."
            )

    def fit(self, clients: int) -> None:
        """Require one node per client."""
        if len(self._sorted_nodes) != clients:
            may_be_header = self.edges[0] == (0, 1) and len(self._sorted_nodes) == clients + 1
            hint = " If the first edge, 0,1, is a header from pandas, delete it." if may_be_header else ""
            raise ConfigError(
                f"Graph.edges has {len(self._sorted_nodes):,} nodes, {shown(self._sorted_nodes)}, "
                f"but {clients:,} clients train. "
                f"Give one node for each of them.{hint}"
            )

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        self.fit(clients)
        return self._weights

    def in_client_order(self, roster: ClientNames) -> Graph:
        """Return an equal graph whose matrix has the nodes in the order of the clients that they name.

        Raises:
            ConfigError: the nodes name some clients, but not all.
        """
        node_N = roster.rows_in([str(node) for node in self._sorted_nodes])
        if node_N is not None and node_N.max() < len(self._sorted_nodes):
            matched = copy.copy(self)
            vars(matched)["_weights"] = self._mixing_matrix_for([self._sorted_nodes[i] for i in node_N])
            return matched
        if not roster.lists or self._sorted_nodes == list(range(len(self._sorted_nodes))):
            _warn_of_client_order(roster)
            return self
        if node_N is not None:
            raise ConfigError(
                f"Graph.edges has no node for client {roster.label(int(node_N.argmax()))}. Its nodes are "
                f"{shown(self._sorted_nodes)}."
            )
        warnings.warn(
            f"Graph.edges names no client, such as {roster.label(0)}. Its sorted nodes go to the clients in their "
            "order.",
            DataWarning,
            stacklevel=2,
        )
        return self

    @functools.cached_property
    def _sorted_nodes(self) -> list[Node]:
        nodes: set[Any] = {node for edge in self.edges for node in edge}
        names = sorted(node for node in nodes if isinstance(node, str))
        return [*sorted(nodes.difference(names)), *(names[i] for i in natural_argsort(names))]

    @functools.cached_property
    def _weights(self) -> csr_array:
        return self._mixing_matrix_for(self._sorted_nodes)

    def _mixing_matrix_for(self, nodes: list[Node]) -> csr_array:
        """Return W with its rows and columns in the order of these nodes."""
        client = {node: i for i, node in enumerate(nodes)}
        client_E2 = np.array([[client[node] for node in edge] for edge in self.edges])
        return read_only(metropolis_mixing_matrix(len(nodes), client_E2[:, 0], client_E2[:, 1]))


def _warn_of_client_order(roster: ClientNames) -> None:
    """Warn if the user has given numbered clients in another order than that of their numbers."""
    names = [name for each in roster.lists[:1] for name in each if name]
    if len({re.sub("[0-9]+", "", name) for name in names}) != 1:
        return
    node = next((node for node, i in enumerate(natural_argsort(names)) if node != i), None)
    if node is not None:
        warnings.warn(
            f"Node {node} of Graph.edges is client {names[node]!r}, since numbered nodes follow the order of the "
            "clients. If that is wrong, give the nodes the clients' names.",
            DataWarning,
            stacklevel=3,
        )
