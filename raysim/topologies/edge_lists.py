"""The edges of a graph, from networkx, lists, arrays and text files."""

from __future__ import annotations

import csv
import numbers
import re
import warnings
from collections.abc import Mapping, Sequence
from typing import Any

from raysim.core.plugin import ConfigError, DataError, shown
from raysim.files.file_paths import are_paths_ruled, existing, matching_paths, whole
from raysim.files.tables.numerals import is_number
from raysim.files.text_files import decode_text
from raysim.user_code.import_paths import experiment_folders

Node = int | str
Edges = tuple[tuple[Node, Node], ...]

MOST = 100_000
"""The largest number of edges. A run writes them into its experiment.yaml."""
_MOST_LETTERS = 20 * MOST  # so that this file stays within what raysim reads
_MOST_BYTES = 200 * MOST
_FLOAT = re.compile(r"-?[0-9]{1,15}\.[0-9]+(e\+0[0-9])?")  # as numpy and pandas write whole numbers
_NO_EDGE = re.compile(r"^\s*[#%].*|\s[#%].*")
_ATTRIBUTES = re.compile(r"\W\{.*\}\s*$")  # as networkx writes them after the nodes


def edges_of(given: Any) -> Edges:
    """Return the edges of a networkx graph, a DataFrame, an array, a list of pairs, or a mapping to neighbours.

    Raises:
        ConfigError: it is none of these, has a link that goes one way, or has no edges or too many.
    """
    rows = _rows(given)
    if not 0 < len(rows) <= MOST:
        raise ConfigError(
            f"Graph.edges has {len(rows):,} edges; give 1 to {MOST:,}. For more, derive a class from Topology."
        )
    for row in rows:
        if not isinstance(row, (tuple, list)) or len(row) not in (2, 3):
            raise ConfigError(
                f"Graph.edges must be pairs of nodes, but has {shown(row)}. For an adjacency matrix write "
                "networkx.from_numpy_array(matrix), and for edges in two rows their transpose."
            )
    if len({_weight(row) for row in rows}) > 1:
        warnings.warn(
            "Graph.edges has weights, which are not used: neighbours get Metropolis weights. For weights of your own "
            "use ExplicitMixing.",
            stacklevel=4,
        )
    edges = tuple((_node(row[0]), _node(row[1])) for row in rows)
    if sum(len(str(node)) for edge in edges for node in edge) > _MOST_LETTERS:
        raise ConfigError(
            f"Graph.edges has names of more than {_MOST_LETTERS:,} characters in all. Shorten them."
        )
    return edges


def _rows(given: Any) -> Sequence[Any]:
    if hasattr(given, "is_directed"):
        return _rows_of_networkx(given)
    if hasattr(given, "itertuples"):
        return list(given.itertuples(index=False, name=None))
    if hasattr(given, "tolist"):
        given = given.tolist()
    try:
        if type(given) is dict:  # networkx's view of edges is a mapping too
            return [(node, other) for node, others in given.items() for other in others]
        return list(given)
    except TypeError:
        raise ConfigError(
            f"Graph.edges must be a networkx graph, a list of pairs of nodes or a file's path, got {shown(given)}."
        ) from None


def _rows_of_networkx(graph: Any) -> list[tuple[Any, ...]]:
    for a, b in graph.edges() if graph.is_directed() else ():
        if not graph.has_edge(b, a):
            raise ConfigError(
                f"Graph.edges has a link from {a!r} to {b!r}, but none back. Links go both ways: give "
                "graph.to_undirected()."
            )
    for node, degree in graph.degree:
        if not degree:
            raise ConfigError(
                f"Graph.edges is not connected: the node {node!r} has no neighbour. Give it one."
            )
    return list(graph.edges(data="weight"))


def _weight(row: Sequence[Any]) -> str:
    weight = row[2] if len(row) == 3 else None
    return str(weight.get("weight") if isinstance(weight, Mapping) else weight)


def _node(node: Any) -> Node:
    """Return a node as an integer if it is a whole number, or else as its name."""
    if isinstance(node, numbers.Real):
        if not float(node).is_integer():
            raise ConfigError(f"Graph.edges has the node {node}. Nodes are integers or names.")
        return int(node)  # type: ignore[arg-type]  # Real lacks __int__ in its stubs
    name = str(node).strip()
    if _FLOAT.fullmatch(name) and float(name).is_integer():
        return int(float(name))
    return int(name) if re.fullmatch(r"0|-?[1-9][0-9]{0,17}", name) else name


def edges_in_file(path: str) -> Edges:
    """Return the edges in a text file, which may lie beside the experiment's file.

    Raises:
        ConfigError: the file is missing or too large, or a line is no edge.
    """
    lines = [_NO_EDGE.sub("", line).strip() for line in _text(path).splitlines()]
    first = _ATTRIBUTES.sub("", next(filter(None, lines), ""))
    separator = next((mark for mark in "\t;," if mark in first), " ")
    rows = {number: _cells(line, separator) for number, line in enumerate(lines, 1) if line.strip(separator)}
    for number, row in rows.items():
        has_more_names = separator == " " and not all(map(is_number, row[2:])) and number > min(rows)
        if len(row) < 2 or not all(row[:2]) or has_more_names:
            raise ConfigError(
                f"Graph.edges: {path}, line {number}, is {shown(lines[number - 1])}, but an edge is two nodes. "
                "Separate names that have spaces by commas."
            )
    edges = [row[:3] for row in rows.values()]
    # As an edge, a first line whose words occur nowhere else would be cut off from the graph.
    others = {node for edge in edges[1:] for node in edge[:2]}
    has_header = others and not any(word in others or word.isdecimal() for word in edges[0][:2])
    return edges_of(edges[1:] if has_header else edges)


def _text(path: str) -> str:
    if (
        are_paths_ruled()
    ):  # messages quote lines, and nothing may be opened while such an experiment is checked
        raise ConfigError(
            "Graph.edges is a file, which a browser may not read. List the edges, or use a terminal."
        )
    folder = next((folder for folder in experiment_folders() if matching_paths(folder / path)), None)
    try:
        file = existing(whole(path, "Graph.edges", folder), "Give a text file with two nodes on each line.")
        if file.stat().st_size > _MOST_BYTES:
            raise ValueError(f"it is too large for {MOST:,} edges, which is the limit.")
        return decode_text(file.read_bytes())
    except (DataError, ValueError, OSError) as error:
        raise ConfigError(f"Graph.edges cannot be read from {shown(path)}: {error}") from None


def _cells(line: str, separator: str) -> list[str]:
    """Split a line into its nodes and, if it has one, its weight."""
    weight = re.search(r"\{.*'weight': ([^,}]+)", line)
    line = _ATTRIBUTES.sub("", line)
    line = " ".join(line.split()) if separator == " " else line
    try:
        cells = next(csv.reader([line], delimiter=separator, skipinitialspace=True))
    except csv.Error:
        return []
    return [cell.strip() for cell in cells] + ([weight[1]] if weight else [])
