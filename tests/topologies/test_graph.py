"""A user's graph gives Metropolis weights, in whichever form it comes, and its names find their clients."""

import pickle
import warnings

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._experiment.experiment_file import read_file
from raysim.topologies import ExplicitMixing, Graph
from tests.support.experiments import digits

KITE = nx.Graph([(3, 4), (0, 1), (1, 2), (2, 3), (4, 0), (0, 2)])
PAIRS = list(KITE.edges)


def metropolis(graph, order):
    """From the paper, where degrees leave out the node itself."""
    W = np.zeros((len(order), len(order)))
    for a, b in graph.edges:
        i, j = order.index(a), order.index(b)
        W[i, j] = W[j, i] = 1 / (1 + max(graph.degree[a], graph.degree[b]))
    return W + np.diag(1 - W.sum(1))


def require_weights(topology, graph):
    np.testing.assert_allclose(
        topology.mixing(len(graph), 0).toarray(), metropolis(graph, sorted(graph)), atol=1e-15
    )


@pytest.mark.parametrize(
    "given",
    [KITE, KITE.to_directed(), nx.MultiGraph([*PAIRS, *PAIRS, (1, 1)]), KITE.edges, KITE.edges(data=True), PAIRS,
     set(PAIRS), np.array(PAIRS), np.array(PAIRS, float), torch.tensor(PAIRS), nx.to_pandas_edgelist(KITE),
     nx.to_dict_of_lists(KITE), [(a + 1, b + 1) for a, b in PAIRS], [("vwxyz"[a], "vwxyz"[b]) for a, b in PAIRS]],
    ids=lambda given: type(given).__name__,
)  # fmt: skip
def test_every_form_gives_the_same_weights(given):
    require_weights(Graph(given), KITE)


@pytest.mark.parametrize(
    "graph",
    [nx.florentine_families_graph(), nx.grid_2d_graph(3, 4), nx.barabasi_albert_graph(200, 2, seed=0)],
)
def test_known_graphs(graph):
    require_weights(Graph(graph), graph)


def lines(form, first=""):
    return first + "".join(form.format(*pair) + "\n" for pair in PAIRS)


def neighbours(graph, first, between):
    return "".join(f"{node}{first}{between.join(map(str, graph[node]))}\n" for node in graph)


FILES = {
    "networkx": lambda file: nx.write_edgelist(KITE, file),
    "networkx with commas": lambda file: nx.write_edgelist(KITE, file, delimiter=","),
    "pandas": lambda file: nx.to_pandas_edgelist(KITE).to_csv(file, index=False),
    "numpy": lambda file: np.savetxt(file, PAIRS, "%3d"),
    "numpy's default": lambda file: np.savetxt(file, PAIRS),
    "SNAP": lambda file: file.write_text(lines("{}\t{}", "# Nodes: 5, Edges: 6\n# FromNodeId\tToNodeId\n")),
    "KONECT": lambda file: file.write_text(lines("{} {} 1 1167609600", "% sym unweighted\n")),
    "Excel": lambda file: file.write_text(lines("{};{}", "von;nach\n") + ";\n", "utf-8-sig", newline="\r\n"),
    "byte order mark": lambda file: file.write_text(lines("Zürich {}\tZürich {}"), "utf-8-sig"),
    "quoted": lambda file: file.write_text(
        lines('"St Ives, {}", "St Ives, {}"  # a link', '"from","to"\n\n')
    ),
    "Gephi": lambda file: file.write_text(lines("{},{},Undirected,1.0", "Source,Target,Type,Weight\n")),
    "titles": lambda file: file.write_text(lines("{};{}", "sep=;\nOur network, 2025;\n\nnode a;node b\n")),
    "bars": lambda file: file.write_text(lines("{} | {}", "Links of the sites\n")),
    "index": lambda file: nx.to_pandas_edgelist(KITE).to_csv(file),
    "index and other names": lambda file: pd.DataFrame(PAIRS, columns=["u", "v"]).to_csv(file),
    "R": lambda file: pd.DataFrame(PAIRS, range(1, 7), ["V1", "V2"]).to_csv(file, quoting=1),
    "pandas with names": lambda file: file.write_text(lines("n{},n{}", "0,1\n")),
    "pandas with floats": lambda file: pd.DataFrame(PAIRS, dtype=float).to_csv(file, index=False),
    "nodes first": lambda file: file.write_text(lines("{} {}", "5\n")),
    "both counts": lambda file: file.write_text(lines("{} {}", "5 6\n")),
    "counts in two lines": lambda file: file.write_text(lines("{},{}", "5\n6\n")),
    "counts in words": lambda file: file.write_text(lines("{} {}", "Nodes: 5\n6 edges\n")),
    "Matrix Market": lambda file: file.write_text(lines("{} {}", "%%MatrixMarket matrix\n5 5 6\n")),
    "adjacency list": lambda file: nx.write_adjlist(KITE, file),
    "all neighbours": lambda file: file.write_text(neighbours(KITE, " ", " ")),
    "colons": lambda file: file.write_text(neighbours(KITE, ": ", ", ")),
    "matrix": lambda file: np.savetxt(file, nx.to_numpy_array(KITE, range(5))),
    "matrix with names": lambda file: nx.to_pandas_adjacency(KITE).to_csv(file),
    "matrix with a header": lambda file: nx.to_pandas_adjacency(KITE).to_csv(file, index=False),
}


@pytest.mark.parametrize("write", FILES.values(), ids=FILES)
def test_files_as_people_write_them(write, tmp_path):
    write(tmp_path / "edges")
    require_weights(Graph(tmp_path / "edges"), KITE)


@pytest.mark.parametrize("place", range(25))
def test_a_matrix_names_its_bad_cell(place, tmp_path):
    cells = nx.to_numpy_array(nx.cycle_graph(5), dtype=int).astype(str).astype(object)
    cells.flat[place] = "n/a"
    (tmp_path / "links.csv").write_text("\n".join(map(",".join, cells)))
    with pytest.raises(rs.ConfigError, match=f"'n/a' in row {place // 5 + 1}, column {place % 5 + 1}"):
        Graph(str(tmp_path / "links.csv")).mixing(5, 0)


def test_a_matrix_names_a_node_without_links(tmp_path):
    (tmp_path / "links.csv").write_text("0,1,0,1\n1,0,0,1\n0,0,0,0\n1,1,0,0\n")
    with pytest.raises(rs.ConfigError, match="the node 2 has no neighbour"):
        Graph(str(tmp_path / "links.csv")).mixing(4, 0)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Graph.edges has weights", "ignore:.*is read as an edge")
def test_edges_and_neighbours_are_not_confused(tmp_path):
    file, rng = tmp_path / "edges", np.random.default_rng(0)
    for graph in filter(nx.is_connected, nx.graph_atlas_g()[2:209]):  # all of two to six nodes
        edges = lambda more, graph=graph: "".join(f"{a} {b} {more()}\n" for a, b in graph.edges)
        texts = [edges(str), edges(lambda: 1), edges(rng.random), neighbours(graph, ",", ",")]
        for text in [*texts, "\n".join(["# networkx", *nx.generate_adjlist(graph)])]:
            file.write_text(text)
            assert set(map(frozenset, Graph(file).edges)) == set(map(frozenset, graph.edges)), text


@pytest.mark.parametrize("text", ["0 -> 1\n1 -> 2\n2 -> 0\n", "0,1,0\n0,0,1\n1,0,0\n"])
def test_a_directed_graph_names_its_cure(text, tmp_path):
    (tmp_path / "edges").write_text(text)
    with pytest.raises(rs.ConfigError, match="ExplicitMixing"):
        Graph(tmp_path / "edges")


def test_weights_are_not_dropped_in_silence(tmp_path):
    club = nx.karate_club_graph()
    nx.write_edgelist(club, tmp_path / "a")
    nx.write_weighted_edgelist(club, tmp_path / "b")
    for given in (club, tmp_path / "a", tmp_path / "b"):
        with pytest.warns(UserWarning, match="weights, which are not used"):
            require_weights(Graph(given), club)


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ([], "has 0 edges"),
        (5, "must be a networkx graph"),
        ([(0, 1), (2, 3)], "the nodes 0 and 2 never agree"),
        (nx.Graph({0: [1], 7: []}), "the node 7 has no neighbour"),
        (nx.DiGraph(PAIRS), "none back.*ExplicitMixing"),
        (nx.to_numpy_array(KITE), "from_numpy_array"),
        (np.array(PAIRS).T, "transpose"),
        ([(0.5, 1)], "integers or names"),
        ([(0, i) for i in range(100_001)], "give 1 to 100,000"),
        ("nowhere.edges", "No file at"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_refusals_name_the_cause(given, words):
    with pytest.raises(rs.ConfigError, match=words):
        Graph(given)


def test_a_broken_line_is_named(tmp_path):
    (tmp_path / "edges").write_text("0 1\n\n2\n")
    with pytest.raises(rs.ConfigError, match="line 3, is '2'"):
        Graph(tmp_path / "edges")


@pytest.mark.slow
def test_a_run_reads_the_file_beside_its_experiment_and_then_needs_it_no_more(tmp_path):
    nx.write_edgelist(KITE, tmp_path / "kite.edges")
    sim = digits(partition=rs.partitions.IID(5), cohort=None, rounds=2, rule=rs.rules.Gossip(Graph(KITE)))
    (tmp_path / "e.yaml").write_text(sim.to_yaml())
    read_file(tmp_path / "e.yaml", ["rule.topology.edges=kite.edges", "rounds=1"]).run(tmp_path / "run")
    (tmp_path / "kite.edges").unlink()
    assert torch.equal(rs.resume(tmp_path / "run", overrides=["rounds=2"]).x_P, sim.run(None).x_P)


def hospitals(names, rule, topology):
    random = np.random.default_rng(0)
    frame = pd.DataFrame(
        {"site": np.repeat(names, 20), "x": random.normal(size=100), "y": random.normal(size=100)}
    )
    return rs.Simulation(
        data=rs.data.Table(frame, "y", "site"),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=1, batch_size=4),
        rule=getattr(rs.rules, rule)(topology=topology),
        rounds=30,
    )


@pytest.mark.slow
@pytest.mark.parametrize("rule", ["Gossip", "StochasticGradientPush", "ADPSGD"])
def test_names_find_their_clients(rule):
    """Sorted as they are written, the nodes have another order than the clients."""
    names = ["east", "north", "south", "town", "west"]
    nodes = ["east", "north", "South", "town", "West"]
    graph = nx.relabel_nodes(KITE, dict(enumerate(nodes)))
    sim = pickle.loads(pickle.dumps(hospitals(names, rule, Graph(graph))))
    by_hand = hospitals(names, rule, ExplicitMixing(metropolis(graph, nodes))).run(None)
    torch.testing.assert_close(sim.run(None).x_P, by_hand.x_P, rtol=0, atol=1e-7)
    in_order = hospitals(names, rule, ExplicitMixing(metropolis(graph, sorted(nodes)))).run(None)
    assert (in_order.x_P - by_hand.x_P).abs().max() > 1e-5


def test_the_labels_of_a_mixing_matrix_find_their_clients():
    names, W = list("abcde"), np.asarray(metropolis(KITE, range(5)))
    frame = pd.DataFrame(W, names, names).loc[list("dbeac"), list("ceabd")]
    run = lambda matrix: hospitals(names, "Gossip", ExplicitMixing(matrix)).replaced(rounds=3).run(None).x_P
    assert torch.equal(run(frame), run(W))
    with pytest.raises(rs.ConfigError, match="no row for client 'e'"):
        run(frame.rename(index={"e": "z"}, columns={"e": "z"}))


def test_names_that_do_not_fit():
    named = lambda nodes: Graph(nx.relabel_nodes(KITE, dict(enumerate(nodes))))
    with pytest.raises(rs.ConfigError, match="no node for client 'e'"):
        hospitals(list("abcde"), "Gossip", named("abcdz")).run(None)
    with pytest.warns(UserWarning, match="names no client, such as 'a'"):
        hospitals(list("abcde"), "Gossip", named("vwxyz")).run(None)
    with pytest.raises(rs.ConfigError, match=r"has 2 nodes.*but 5 clients"):
        hospitals(list("abcde"), "Gossip", Graph([("a", "b")])).run(None)


@pytest.mark.parametrize("form", ["%.18e", "%.1f"])
def test_numbers_written_as_floats_keep_their_order(form, tmp_path):
    """As text, 1.0e+01 would come before 2.0e+00, and clients would get each other's neighbours."""
    graph = nx.barabasi_albert_graph(15, 2, seed=0)
    np.savetxt(tmp_path / "edges", list(graph.edges), form)
    require_weights(Graph(tmp_path / "edges"), graph)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("separator", "index", "weight"),
    [
        (",", False, ()),
        (",", True, (0.5,)),
        (";", True, ()),
        ("\t", False, (0.5,)),
        (" ", True, ()),
        (" ", False, (0.5,)),
    ],
)
def test_the_header_of_pandas_never_adds_an_edge_silently(separator, index, weight, tmp_path):
    file = tmp_path / "edges"
    for graph in filter(nx.is_connected, nx.graph_atlas_g()[4:53]):  # all of three to five nodes
        pd.DataFrame([(*edge, *weight) for edge in graph.edges]).to_csv(file, sep=separator, index=index)
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            topology = Graph(file)
        is_ambiguous = not index and not graph.has_edge(0, 1)
        assert any("line 1" in str(each.message) for each in caught) == is_ambiguous, file.read_text()
        if not is_ambiguous:
            require_weights(topology, graph)


def test_a_first_edge_from_0_to_1_stays(tmp_path):
    file = tmp_path / "edges"
    file.write_text("0,1\n1,2\n2,3\n")
    require_weights(Graph(file), nx.path_graph(4))
    with pytest.raises(rs.ConfigError, match="header from pandas"):
        Graph(file).fit(3)
    file.write_text("0,1\n1,2\n2,3\n3,0\n")
    with pytest.warns(UserWarning, match="add a header above it"):
        require_weights(Graph(file), nx.cycle_graph(4))
    file.write_text(f"source,target\n{file.read_text()}")
    require_weights(Graph(file), nx.cycle_graph(4))


@pytest.mark.parametrize("top", ["Our links\n", "sep=,\n", "# links\n", "Made by,Ann\n\n"])
@pytest.mark.parametrize("form", ["{},{}\n", "{}, {}\n", "{},{},\n"])
def test_the_header_of_pandas_is_found_in_an_edited_file(top, form, tmp_path):
    file = tmp_path / "edges"
    header, *rows = (form.format(*pair) for pair in [(0, 1), (0, 2), (2, 3), (3, 1)])
    file.write_text(top + header + "".join(rows))
    with pytest.warns(UserWarning, match="pandas writes the same line"):
        Graph(file)
    file.write_text(f"{top},{header}" + "".join(f"{i},{row}" for i, row in enumerate(rows)))
    require_weights(Graph(file), nx.path_graph([0, 2, 3, 1]))
