"""What the doctor says fits on a cluster: client actors on its GPUs, and an experiment's placement and memory."""

import pytest

import raysim as rs
from raysim._tools.doctor import cluster, experiment_fits_cluster
from tests.support.experiments import digits
from tests.support.surveys import H200, found, node, place, scaling


def naive(nodes, split):
    """Actors of 1 CPU and 1/split GPU, placed one GPU after the other as raysim does."""
    placed = 0
    for cpus, gpus in nodes:
        for _ in range(gpus):
            if cpus >= split:
                cpus, placed = cpus - split, placed + split
    return placed


@pytest.mark.parametrize("nodes", [[(8, 0), (8, 1)], [(8, 4), (3, 2)], [(32, 8), (16, 8), (0, 1)]])
def test_client_actors_per_fraction_of_a_gpu(nodes):
    what = cluster.fractions(found(*(node(cpus=c, gpus=g) for c, g in nodes))).what
    for split in (1, 2, 4, 8):
        assert f"{naive(nodes, split)} with gpus_per_actor {1 / split:g}, {150 / split:.0f} GB each" in what


def test_without_gpus_cpus_count():
    assert cluster.fractions(found(node(cpus=8), node(cpus=3))).what.startswith("11 of 1 CPU; no GPUs")


def test_nodes_that_the_autoscaler_may_add_count():
    limits = scaling(5, gpu=(3, 4, 2), cpu=(8, 16, 0))
    here = found(node(cpus=0, head=True), node("10.0.0.2", 4, 2), autoscaler=limits)
    what = cluster.autoscaler(here).what
    assert what == "workers: 0 to 3 gpu (4 CPUs, 2 GPUs); 0 to 8 cpu (16 CPUs, 0 GPUs), at most 5 in total"
    assert (
        experiment_fits_cluster.to_come(here, {"GPU": 1.0, "CPU": 2.0}) == 2 * 2
    )  # one of the three is there
    assert (
        experiment_fits_cluster.to_come(here, {"CPU": 1.0}) == 4 * 16
    )  # four more in all, of the roomiest kind
    assert "4 (up to 12 when nodes are added) with gpus_per_actor 0.5" in cluster.fractions(here).what
    assert experiment_fits_cluster.to_come(found(node()), {"CPU": 1.0}) == 0


HEAD = node(cpus=0, head=True)
GPUS = [HEAD, node("10.0.0.2", 8, 2), node("10.0.0.3", 8, 2)]
ON_GPUS, BUSY = found(*GPUS), found(*({**n, "free": {"CPU": 1.0}} for n in GPUS))
HALF = {"gpus_per_actor": 0.5}
CUDA = {"device": "cuda"}


@pytest.mark.parametrize(
    ("actors", "fields", "there", "level", "what"),
    [
        (16, {}, ON_GPUS, "ok", "16 actors of 1 CPU: the cluster has room for 16 (16 free now)"),
        (17, {}, ON_GPUS, "problem", "17 actors of 1 CPU: the cluster has room for 16 (16 free now)"),
        (8, HALF, ON_GPUS, "ok", "8 actors of 1 CPU and 0.5 GPU: the cluster has room for 8 (8 free now)"),
        (9, HALF, ON_GPUS, "problem", "room for 8"),
        (12, {"gpus_per_actor": 0.3}, ON_GPUS, "ok", "room for 12"),  # three to a GPU
        (13, {"gpus_per_actor": 0.3}, ON_GPUS, "problem", "room for 12"),
        (16, {"gpus_per_actor": 0.25}, ON_GPUS, "ok", "room for 16"),
        (17, {"gpus_per_actor": 0.125}, ON_GPUS, "problem", "room for 16"),  # eight CPUs per GPU: a node's
        (2, {"gpus_per_actor": 0.25}, found(node(cpus=2, gpus=1)), "ok", "room for 2 (2 free now)"),
        (3, {"gpus_per_actor": 0.25}, found(node(cpus=2, gpus=1)), "problem", "Use at most 2 actors"),
        (6, {"gpus_per_actor": 0.25}, found(node(cpus=6, gpus=2)), "ok", "room for 6"),
        (16, {}, BUSY, "warning", "3 free now"),
        (8, HALF, found(HEAD, autoscaler=scaling(2, gpu=(2, 8, 2))), "ok", "8 after the autoscaler"),
        (8, HALF, found(HEAD), "problem", "Leave gpus_per_actor at 0 to run on CPUs, or join a cluster with GPUs."),
        (0, {}, found(node(cpus=1)), "ok", "the run needs 1 CPU on one node"),
        (0, {"threads": 8}, found(node(cpus=4), node(cpus=4)), "problem", "needs 8 CPU on one node, and no"),
        (0, {}, found(HEAD), "problem", "needs 1 CPU on one node, and no node has that"),
        (0, {}, found(node(cpus=2) | {"free": {}}), "warning", "in use now"),
        (0, CUDA, found(node(cpus=2)), "problem", "needs 1 CPU, 1 GPU on one node, and no node has that"),
        (0, CUDA, found(node(cpus=2, gpus=1)), "ok", "needs 1 CPU, 1 GPU on one node"),
        (0, {}, found(HEAD, autoscaler=scaling(2, cpu=(2, 8, 0))), "ok", "which the autoscaler can add"),
    ],
)  # fmt: skip
def test_placement_of_an_experiment(actors, fields, there, level, what):
    finding = experiment_fits_cluster.placement(place(actors, **fields), there)
    assert (finding.level, what in f"{finding.what}. {finding.advice}") == (level, True), finding
    assert bool(finding.advice) == (level != "ok")


def test_memory_of_an_actor_by_hand():
    """64·16 + 16 + 16·10 + 10 = 1,210 parameters, and as many numbers of momentum per client."""
    momentum = rs.Local(
        optimizer=rs.optimizers.SGD(lr=0.1, momentum=0.9), epochs=1, batch_size=8, keep_state=True
    )
    blocks_of_3 = digits(local=momentum, placement=rs.Placement(actors=2))  # 30 clients
    need = experiment_fits_cluster.need(blocks_of_3)
    assert need.work == 4 * (3 * 2 * 1210 + 4 * 1210) + 4 * 30 * 1210 / 2
    dataset = rs.data.Digits().load()
    assert need.data == sum(getattr(dataset, f"{a}_{b}").nbytes for a in "xy" for b in ("train", "test"))
    assert "1,210 parameters x (block of 3 x 2 copies + 4)" in need.text


def free(gigabytes):
    """A node with one GPU of which so much is free."""
    return found(node(gpus=1) | {"gpus": [H200 | {"free": gigabytes * 1e9}]})


TIGHT = found(node(cpus=8) | {"has": {"CPU": 8.0, "memory": 2e9, "object_store_memory": 20e9}})


@pytest.mark.parametrize(
    ("actors", "fields", "there", "level", "what"),
    [
        (1, HALF, free(2), "ok", "1.0 GB on 0.5 GPU"),
        (1, {"gpus_per_actor": 0.25}, free(2), "problem", "fewer actors per GPU"),
        (1, HALF, found(node()), "ok", "unknown"),
        (0, CUDA, free(0.5), "problem", "0.5 GB on 1 GPU"),
        (2, {}, TIGHT, "ok", "of a node's memory"),
        (8, {}, TIGHT, "problem", "of a node's memory"),
    ],
)
def test_memory_against_what_a_fraction_of_a_gpu_or_a_node_has(actors, fields, there, level, what):
    finding = experiment_fits_cluster.memory(place(actors, **fields), there)
    assert (finding.level, what in f"{finding.what}. {finding.advice}") == (level, True), finding


def test_rows_that_a_rule_may_keep_are_a_warning():
    plain = digits(cohort=None)
    need = experiment_fits_cluster.need(plain)
    memory = need.process + need.work + 4 * 1210 * 20  # too little for a row for each of 30 clients
    there = found(node() | {"has": {"CPU": 1.0, "memory": memory, "object_store_memory": 1e9}})
    assert experiment_fits_cluster.memory(plain, there).level == "ok"
    assert experiment_fits_cluster.memory(plain.replaced(rule=rs.rules.Scaffold()), there).level == "warning"
    gossip = rs.rules.Gossip(topology=rs.topologies.Ring())
    assert experiment_fits_cluster.memory(plain.replaced(rule=gossip), there).level == "problem"


def test_a_gpu_trains_part_of_a_block_that_does_not_fit(monkeypatch):
    needed = experiment_fits_cluster.Need("text", process=0.6e9, work=4e9, data=1e9, least=0.1e9)
    monkeypatch.setattr(experiment_fits_cluster, "need", lambda simulation: needed)
    levels = [
        experiment_fits_cluster.memory(place(1, **HALF), free(gigabytes)).level for gigabytes in (12, 6, 1)
    ]
    assert levels == ["ok", "warning", "problem"]


def test_the_data_set_counts_towards_the_object_store(monkeypatch):
    """Ray's `memory` leaves the object store out; data that finds no room there goes to the disk, and is said."""
    needed = experiment_fits_cluster.Need("text", 0.4e9, 0.1e9, 9e9)
    monkeypatch.setattr(experiment_fits_cluster, "need", lambda simulation: needed)
    roomy, tight = ({"CPU": 8.0, "memory": 10e9, "object_store_memory": store} for store in (10e9, 5e9))
    fits = experiment_fits_cluster.memory(place(8), found(node() | {"has": roomy}))
    assert (fits.level, "1.2 GB of a node" in fits.what) == ("ok", True), fits
    disk = experiment_fits_cluster.memory(place(8), found(node() | {"has": tight}))
    assert (disk.level, "larger than an object store of 5.0 GB" in disk.what) == ("warning", True), disk
    assert "--object-store-memory" in disk.advice


def test_missing_local_data_is_a_warning():
    """Laptops need not have what the cluster has."""
    placed, memory = experiment_fits_cluster.examine(
        digits(data=rs.data.Npz(path="/nowhere.npz")), found(node())
    )
    assert placed.level == "ok"
    assert memory.level == "warning"
    assert "/nowhere.npz" in memory.what


def test_actors_without_work_are_a_warning():
    """A round has 8 clients in blocks of 3."""
    work = lambda actors, **fields: [
        f.what
        for f in experiment_fits_cluster.examine(place(actors, **fields), ON_GPUS)
        if f.name == "work of actors"
    ]
    assert work(3) == []
    assert "1 of 4" in work(4)[0]
    assert "share a GPU" in work(2, gpus_per_actor=0.5)[0]
