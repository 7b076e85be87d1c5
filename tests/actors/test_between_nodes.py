"""What travels between the nodes of a cluster, and that results do not depend on it.

``tests/cluster/test_links.py`` has the same on a real Ray.
"""

import contextlib
import functools
import os
from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim._actors import actor_pool, gloo_links, ray_worker_group
from raysim._actors.cluster import draining
from raysim._clients.client_blocks import plan_round
from raysim._clients.rows import gossip_mixing
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.prepare import prepare
from raysim._coordinator.run_driver import drive_run
from raysim._coordinator.run_folder import writer
from raysim._exchange.channel import requests_and_replies
from raysim._experiment.storage import checkpoint
from tests.actors.pretend_nodes import HEAD, Cluster
from tests.coordinator.client_actors import conducted
from tests.support.experiments import digits, same

HIDDEN = 4000
MODEL = 4 * (75 * HIDDEN + 10)


class Own(rs.parts.Rule):
    """A user's rule, which knows nothing of nodes."""

    def round(self, clients, server):
        return server.at(clients.mean(lambda cohort, x_P: cohort.train(x_P), server.x_P))


RULES = {
    "averaging": rs.rules.Averaging(),
    "gossip": rs.rules.Gossip(rs.topologies.Ring()),
    "leader": rs.rules.Leader(),
    "alignment": rs.rules.FedGA(beta=0.1),
    "scaffold": rs.rules.Scaffold(),
    "alone": rs.rules.LocalOnly(),
    "median": rs.rules.Robust(rs.aggregators.Median()),
    "trimmed": rs.rules.Robust(rs.aggregators.TrimmedMean(0.2)),
    "buffered": rs.rules.FedBuff(buffer=4),
    "own": Own(),
}


def large(name, clients=22, **changes):
    """A model of 1.2 MB, which is cut into slices."""
    rule = RULES[name]
    fields = {
        "partition": rs.partitions.Dirichlet(clients=clients, alpha=1.0),
        "model": rs.models.MLP(hidden=(HIDDEN,)),
        "local": rs.Local(rs.optimizers.SGD(lr=0.05), steps=1, batch_size=4),
        "rule": rule,
        "cohort": None if rule.everyone or name == "alone" else 16,
        "rounds": 3,
        "execution": rs.Execution("inplace", block=1),
    }
    return digits(**(fields | changes))


@functools.cache
def alone(name):
    """The result of ``large(name)`` in one process."""
    return conducted(large(name))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "nodes", "each"),
    [
        # The bits of "alignment" and "scaffold" are compared below, where a node is lost as well.
        ("averaging", 3, 2), ("gossip", 3, 2), ("leader", 8, 1), ("alone", 3, 2), ("median", 1, 1),
        ("median", 8, 1), ("trimmed", 3, 2), ("buffered", 3, 2), ("own", 8, 1),
    ],
)  # fmt: skip
def test_bits_are_those_of_one_process_on_any_number_of_nodes(name, nodes, each, monkeypatch):
    assert same(alone(name), conducted(large(name, placement=Cluster(monkeypatch, nodes, each).placement)))


@pytest.mark.slow
def test_the_comparison_notices_a_last_bit_of_one_slice(monkeypatch):
    sim = large("averaging")
    expected, total = alone("averaging"), gloo_links._total

    def faulty(sums, blocks):
        found = total(sums, blocks)
        next(iter(found.values()))[0][:100].mul_(1 + 2**-23)
        return found

    monkeypatch.setattr(gloo_links, "_total", faulty)
    assert not same(expected, conducted(sim.replaced(placement=Cluster(monkeypatch, 3).placement)))


def warned(log):
    return " ".join(event.text for event in log.events if isinstance(event, rs.events.Warned))


def traffic(sim, cluster):
    """Count the bytes of rounds 3 and 4 only, which are not evaluated."""
    counted = {}

    def mark(event):
        if isinstance(event, rs.events.RoundDone):
            counted[event.round] = cluster.links.copy()

    sim = sim.replaced(placement=cluster.placement, rounds=5, evaluate_every=100)
    drive_run(sim, None, log=EventLog(mark))
    cluster.links = counted[4] - counted[2]
    return lambda size: size / MODEL / 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "down", "up", "nodes"),
    [("own", 1, 1, 8), ("scaffold", 2, 2, 4), ("median", 1, 1, 4), ("leader", 1, 1, 4), ("gossip", 0, 0, 4)],
)
def test_the_head_sends_and_receives_one_model_for_each_vector(name, down, up, nodes, monkeypatch):
    cluster = Cluster(monkeypatch, nodes)
    models = traffic(large(name, clients=16, partition=rs.partitions.IID(16)), cluster)
    assert models(cluster.sent(HEAD)) == pytest.approx(down, abs=0.02)
    assert models(cluster.received(HEAD)) == pytest.approx(up, abs=0.02)
    if name != "median":  # it needs every client's row somewhere
        assert max(models(cluster.sent(node)) for node in cluster.places) <= 2 * max(down, 1) + 0.02


@pytest.mark.slow
def test_a_neighbour_s_row_reaches_a_node_once(monkeypatch):
    cluster = Cluster(monkeypatch, 2, each=4)
    models = traffic(large("gossip", clients=16, rule=rs.rules.Gossip(rs.topologies.Complete())), cluster)
    assert models(cluster.links["node 0", "node 1"]) == pytest.approx(8, abs=1.1)


@pytest.mark.slow
def test_dense_graphs_are_mixed_in_turns_with_the_same_bits(monkeypatch):
    sim = large("gossip", clients=16, rule=rs.rules.Gossip(rs.topologies.Complete()), rounds=1)
    expected = conducted(sim)
    monkeypatch.setattr(gossip_mixing, "HALO", 1)
    monkeypatch.setattr(gossip_mixing, "TABLE", 1 << 18)
    cluster, largest = Cluster(monkeypatch, 8), []
    mix = gossip_mixing.mix
    watched = lambda *given: (largest.append(sum(rows.nbytes for rows in given[-1])), mix(*given))
    monkeypatch.setattr("raysim._clients.worker.mix", watched)
    assert same(expected, conducted(sim.replaced(placement=cluster.placement)))
    assert 0 < max(largest) < 3.1 * MODEL  # of 14 neighbours' rows; no actor has more than three of its own


@pytest.mark.slow
def test_a_median_divides_rows_that_no_process_may_gather(monkeypatch):
    sim = large("median")
    expected = alone("median")
    for module in (requests_and_replies, actor_pool, ray_worker_group):
        monkeypatch.setattr(module, "ROWS_LIMIT", 5 * MODEL)
    with pytest.raises(rs.ConfigError, match="Gathering the rows of 16 clients"):
        conducted(sim)
    assert same(expected, conducted(sim.replaced(placement=Cluster(monkeypatch, 2).placement)))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "call"), [("averaging", 18), ("alignment", 23), ("scaffold", 32)])
def test_a_node_that_is_lost_in_the_middle_of_a_sum_changes_nothing(name, call, monkeypatch, tmp_path):
    sim = large(name, checkpoint_every=1)
    expected = alone(name)
    cluster, calls = Cluster(monkeypatch, 8), []

    def lose(handle, method):
        calls.extend([method] * (method in ("receive", "add_held")))
        handle.dead |= method in ("receive", "add_held") and len(calls) == call

    cluster.before_call = lose
    log = EventLog()
    assert same(expected, conducted(sim.replaced(placement=cluster.placement), tmp_path, log=log))
    assert "died" in warned(log)


class Twins(rs.parts.Rule):
    """Sends two vectors that differ in a single number."""

    def round(self, clients, server):
        other_P = server.x_P.clone()
        other_P[1] += 1
        return server.at(
            clients.mean(lambda cohort, a_P, b_P: cohort.train(2 * a_P - b_P), server.x_P, other_P)
        )


@pytest.mark.slow
def test_vectors_that_are_almost_the_same_are_told_apart(monkeypatch):
    sim = large("own", rule=Twins(), rounds=1)
    assert same(conducted(sim), conducted(sim.replaced(placement=Cluster(monkeypatch, 3).placement)))


@pytest.mark.slow
def test_nodes_that_cannot_connect_use_the_object_store(monkeypatch):
    sim = large("averaging")
    expected, cluster, log = alone("averaging"), Cluster(monkeypatch, 3), EventLog()
    monkeypatch.setattr(gloo_links, "PATIENCE", 0.5)
    monkeypatch.setattr(gloo_links.NodeLink, "_connect", lambda *_: os.close(-1))
    assert same(expected, conducted(sim.replaced(placement=cluster.placement), log=log))
    assert warned(log).count("cannot connect to each other directly") == 1


def breaking(cluster, is_due):
    """Break the connections of a node in the middle of a sum. Returns the calls so far."""
    calls = []

    def before_call(handle, method):
        calls.append(method)
        if method == "add_held" and handle.place == "node 1" and is_due(calls.count(method) // 3):
            handle.actor.link.abort()

    cluster.before_call = before_call
    return calls


@pytest.mark.slow
def test_connections_that_break_three_times_in_a_row_are_given_up(monkeypatch):
    sim = large("averaging")
    expected, cluster, log = alone("averaging"), Cluster(monkeypatch, 3), EventLog()
    calls = breaking(cluster, lambda _: True)
    assert same(expected, conducted(sim.replaced(placement=cluster.placement), log=log))
    assert calls.count("open_node_link") == 3 * 3
    assert warned(log).count("broke 3 times in a row") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "said"),
    [("averaging", "Round 3 is repeated"), ("scaffold", "round 3 to its checkpoint of round 2")],
)
def test_connections_that_break_now_and_then_are_made_again(name, said, monkeypatch, tmp_path):
    sim = large(name, clients=6, cohort=None, rounds=12, checkpoint_every=2)
    expected, cluster, log = conducted(sim), Cluster(monkeypatch, 3), EventLog()
    calls = breaking(cluster, lambda sums: sums in (3, 7, 11, 14))
    assert same(expected, conducted(sim.replaced(placement=cluster.placement), tmp_path, log=log))
    assert warned(log).count("are made again") == 4
    assert said in warned(log)
    assert "add_held" in calls[-20:]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("links", "tls", "connects"), [("off", "0", False), ("auto", "1", False), ("lo", "1", True)]
)
def test_links_are_off_if_asked_and_under_tls_unless_asked(links, tls, connects, monkeypatch):
    sim = large("averaging")
    expected, cluster, log = alone("averaging"), Cluster(monkeypatch, 3), EventLog()
    monkeypatch.setenv("RAY_USE_TLS", tls)
    cluster.links_setting = links
    calls = breaking(cluster, lambda _: False)
    assert same(expected, conducted(sim.replaced(placement=cluster.placement), log=log))
    assert ("open_node_link" in calls) == connects
    assert ("not encrypted" in warned(log)) == (links == "auto")


def test_the_word_off_in_yaml():
    assert rs.Simulation.from_yaml(digits().to_yaml(), ["placement.links=off"]).placement.links == "off"


@pytest.mark.slow
@pytest.mark.parametrize("source", ["setting", "variable"])
def test_an_unknown_interface_is_named(source, monkeypatch):
    cluster, log = Cluster(monkeypatch, 3), EventLog()
    cluster.links_setting = "ib7" if source == "setting" else "auto"
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "ib7,lo" if source == "variable" else "lo")
    conducted(large("averaging", placement=cluster.placement), log=log)
    assert warned(log).count("cannot connect") == 1
    assert "ib7" in warned(log)


@pytest.mark.slow
def test_a_peer_without_the_secret_gets_no_model_and_changes_nothing(monkeypatch):
    sim = large("averaging")
    expected, cluster, log = alone("averaging"), Cluster(monkeypatch, 3), EventLog()
    prove, strangers, sent = gloo_links.NodeLink._exchange_proofs, [], []

    def without_secret(link, secret):
        """At the first try, one end accepts everybody and has a secret of its own."""
        if link.rank != 2 or strangers:
            return prove(link, secret)
        strangers.append(link)
        with contextlib.suppress(RuntimeError):
            prove(link, b"guessed")
        return None

    monkeypatch.setattr(gloo_links.NodeLink, "_exchange_proofs", without_secret)
    cluster.before_call = lambda handle, method: (
        method == "open_node_link"
        and sent.append(cluster.links[HEAD, "node 1"] + cluster.links["node 0", "node 1"])
    )
    assert same(expected, conducted(sim.replaced(placement=cluster.placement), log=log))
    assert warned(log).count("has not proved that it belongs to the run") == 1
    assert len(sent) == 2 * 3
    assert sent[-1] == sent[0]  # until the stranger's connections were closed
    assert cluster.links["node 0", "node 1"] > MODEL / 4  # and afterwards directly


@pytest.mark.slow
@pytest.mark.parametrize(("node", "saved"), [("node 1", [3, 6]), ("another run's", [6])])
def test_a_run_writes_a_checkpoint_when_its_node_drains(node, saved, monkeypatch, tmp_path):
    monkeypatch.setattr(draining, "SECONDS", 0)
    cluster, rounds = Cluster(monkeypatch, 2), []

    def see(event):
        if isinstance(event, rs.events.RoundDone) and event.round == 3:
            cluster.draining = {node: 0}
        if isinstance(event, rs.events.Saved):
            rounds.append(event.round)

    conducted(large("scaffold", rounds=6, placement=cluster.placement), tmp_path, log=EventLog(see))
    assert rounds == saved


@pytest.mark.slow
def test_a_bfloat16_argument_reaches_actors(monkeypatch):
    class Half(rs.parts.Rule):
        def round(self, clients, server):
            return server.at(
                clients.mean(lambda cohort, x_P: cohort.train(x_P.float()), server.x_P.bfloat16())
            )

    sim = large("own", rule=Half(), rounds=1)
    assert same(conducted(sim), conducted(sim.replaced(placement=Cluster(monkeypatch, 2).placement)))


# ---- rows that clients keep ---


def test_on_gpus_most_clients_stay_in_their_share_and_shares_stay_even():
    ready = prepare(digits(partition=rs.partitions.IID(400), cohort=100))
    ids = np.random.default_rng(0).choice(400, 100, replace=False)
    plan = plan_round(ready.simulation.local, ready.shards, ids, 0, 25, shares=4, homes=True)
    assert sorted(plan.ids_C) == sorted(ids)
    assert np.diff(plan.bounds).tolist() == [25] * 4
    assert np.mean(plan.ids_C % 4 == np.arange(100) // 25) > 0.8


def begun(sim, folder):
    url = f"file://{folder}/run"
    writer.write_new_run_files(url, sim.to_yaml())
    return url


@pytest.mark.slow
def test_actors_write_and_read_their_own_rows_behind_a_url(monkeypatch, tmp_path):
    sim = large("scaffold", checkpoint_every=1, rounds=4)
    expected, url = conducted(sim), begun(sim, tmp_path)
    cluster, methods = Cluster(monkeypatch, 3), set()
    cluster.before_call = lambda _, method: methods.add(method)
    with monkeypatch.context() as patch:
        patch.setattr(checkpoint.Checkpoint, "rows", None)  # which would fetch them
        conducted(sim.replaced(placement=cluster.placement, rounds=2), url)
        assert len(list(tmp_path.glob("run/checkpoints/000002/rows*"))) == 3
        conducted(sim.replaced(placement=cluster.placement, rounds=3), url, resume=True)
    assert {"upload_rows", "download_rows"} <= methods
    assert "rows_packed" not in methods
    monkeypatch.undo()
    conducted(sim, url, resume=True)
    assert same(expected, rs.Result.read(url))


@pytest.mark.slow
def test_damaged_rows_behind_a_url_lead_to_the_checkpoint_before(monkeypatch, tmp_path):
    sim = large("scaffold", checkpoint_every=1)
    expected, url = alone("scaffold"), begun(sim, tmp_path)
    sim = sim.replaced(placement=Cluster(monkeypatch, 3).placement)
    conducted(sim.replaced(rounds=2), url)
    file = tmp_path / "run/checkpoints/000002/rows-1.safetensors"
    file.write_bytes(file.read_bytes()[:-1] + b"?")
    log = EventLog()
    conducted(sim, url, resume=True, log=log)
    assert "round 1, not from that of round 2 (rows-1.safetensors was changed" in warned(log)
    assert same(expected, rs.Result.read(url))


@pytest.mark.slow
@pytest.mark.parametrize("method", ["find_storage_obstacle", "upload_rows"])
def test_rows_pass_through_the_head_if_a_node_cannot_use_the_storage(method, monkeypatch, tmp_path):
    sim = large("scaffold", checkpoint_every=1)
    expected, url = alone("scaffold"), begun(sim, tmp_path)
    cluster = Cluster(monkeypatch, 3)
    monkeypatch.setattr("raysim._core.files.fsspec_storage.PAUSES", ())
    own_path = lambda storage, name: f"{storage.root}/{name}" if name else storage.root
    blocked = Path(tmp_path / "a file")
    blocked.touch()
    current = []
    cluster.before_call = lambda handle, name: current.append(handle.place == "node 1" and name == method)
    is_blocked = lambda: cluster.here != HEAD and current[-1]
    path = lambda storage, name: f"{blocked}/{name}" if is_blocked() else own_path(storage, name)
    monkeypatch.setattr("raysim._experiment.storage.file_io.Storage._path", path)
    conducted(sim.replaced(placement=cluster.placement, rounds=2), url)
    conducted(sim.replaced(placement=cluster.placement), url, resume=True)
    assert any(current)
    assert same(expected, rs.Result.read(url))
