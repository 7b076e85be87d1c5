"""The GPU chooses between loop and stack, once. The clock here counts launches or bytes, as two kinds of GPU would."""

import dataclasses
import json
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients import backend_timing
from raysim._coordinator.preparation import time_backends
from raysim._coordinator.prepare import prepare
from tests.support.convolutional import NETWORKS, chain, experiment
from tests.system.gpu.both import CUDA

CHOICES = {"loop", "stacked", "loop_channels_last", "stacked_channels_last"}
LONG = 200


@pytest.fixture(autouse=True)
def prefer(gpu, tmp_path, monkeypatch):
    """Sets the backend that this GPU is fast in; each test has a home of its own."""
    monkeypatch.setenv("HOME", str(tmp_path))

    def set_clock(backend):
        clock = lambda: gpu.counts.launches if backend == "stacked" else gpu.counts.bytes_outside_convolutions
        monkeypatch.setattr(backend_timing, "time", SimpleNamespace(perf_counter=clock))

    set_clock("stacked")
    return set_clock


def wide():
    return chain(nn.Conv2d(3, 65, 1), nn.Conv2d(65, 65, 1), features=65)


class Enough(Exception):
    pass


def start(simulation, folder=None, placement=CUDA, **changes):
    """The events that say how a run computes; it ends after one round."""
    events = {}

    def watch(event):
        events[type(event)] = event
        if isinstance(event, rs.events.RoundDone):
            raise Enough

    with pytest.raises(Enough):
        simulation.replaced(placement=placement, **changes).run(folder, on_event=watch)
    return events.get(rs.events.Timed), events[rs.events.Ready]


@pytest.mark.parametrize(
    ("network", "backend", "rounds", "setting"),
    [(wide, "loop", 2, "timed"), ("group norm", "stacked", LONG, "untimed")],
)
def test_without_a_timing_wide_convolutions_take_the_loop(network, backend, rounds, setting):
    placement = rs.Placement(device="cuda", gpu_backend=setting)
    timed, ready = start(experiment(network, "equal"), placement=placement, rounds=rounds)
    assert (timed, ready.form) == (None, backend)


@pytest.mark.parametrize(("network", "backend"), [(wide, "stacked"), ("group norm", "loop")])
def test_a_long_run_takes_what_its_gpu_is_fast_in_and_later_runs_remember(gpu, prefer, network, backend):
    prefer(backend)
    simulation = experiment(network, "equal")
    timed, ready = start(simulation, rounds=LONG)
    assert (set(timed.seconds), timed.remembered, ready.form) == (CHOICES, False, backend)
    prefer("neither")
    again, ready = start(simulation, rounds=2)
    assert (again.seconds, again.remembered, ready.form) == (timed.seconds, True, backend)
    assert start(simulation.replaced({"local.batch_size": 4}), rounds=2)[0] is None
    gpu.name = "Another GPU"
    assert start(simulation, rounds=2)[0] is None


@pytest.mark.parametrize("leaves", [False, True])
def test_a_timing_beside_another_program_is_not_remembered(gpu, monkeypatch, leaves):
    def clock():
        gpu.others = 0 if leaves else gpu.memory // 3
        return gpu.counts.launches

    gpu.others = gpu.memory // 3 if leaves else 0
    monkeypatch.setattr(backend_timing, "time", SimpleNamespace(perf_counter=clock))
    assert start(experiment(wide, "equal", rounds=LONG))[0]
    assert not list(Path.home().glob(".cache/raysim/backends/*"))


def test_another_share_of_the_gpu_is_timed_again():
    simulation = experiment(wide, "equal", rounds=LONG)
    start(simulation)
    torch.cuda.set_per_process_memory_fraction(0.25)
    try:
        assert not start(simulation)[0].remembered
    finally:
        torch.cuda.set_per_process_memory_fraction(1.0)


def test_a_timing_has_the_ratio_of_a_round_however_unequal_the_clients(gpu):
    x, y = torch.randn(96, 3, 8, 8, generator=torch.Generator().manual_seed(0)), torch.arange(96) % 3

    def launches(simulation, backend):
        marks = []
        watch = lambda event: isinstance(event, rs.events.RoundDone) and marks.append(gpu.counts.launches)
        simulation.replaced({"placement.gpu_backend": backend}, rounds=4).run(None, on_event=watch)
        return marks[2] - marks[1]

    for sizes in ([16] * 6, [48, 24, 8, 8, 4, 4]):
        simulation = rs.Simulation(
            data=(x, y, x[:4], y[:4]),
            partition=rs.partitions.Explicit([part.tolist() for part in torch.arange(96).split(sizes)]),
            model=NETWORKS["group norm"],
            local=rs.Local(rs.optimizers.SGD(0.01), epochs=1, batch_size=2),
            rounds=LONG,
            evaluate_every=LONG,
            placement=CUDA,
        )
        timed, _ = start(simulation)
        in_round = launches(simulation, "loop") / launches(simulation, "stacked")
        assert not timed.remembered
        assert timed.seconds["loop"] / timed.seconds["stacked"] == pytest.approx(in_round, rel=0.25)


def test_damaged_memory_is_timed_again():
    simulation = experiment(wide, "equal", rounds=LONG)
    start(simulation)
    (file,) = Path.home().glob(".cache/raysim/backends/*.json")
    for text in ("[1]", '{"loop": "fast"}', "\udcff"):
        file.write_text(text, errors="surrogateescape")
        assert not start(simulation)[0].remembered
        assert set(json.loads(file.read_text())) == CHOICES


def test_a_home_that_cannot_be_written_only_costs_the_timing():
    (Path.home() / ".cache").write_text("")
    assert start(experiment(wide, "equal", rounds=LONG))[1].form == "stacked"


def test_a_remembered_choice_that_fails_now_is_not_taken():
    simulation = experiment("residual", "equal", rounds=LONG)
    assert start(simulation)[0].seconds["loop_channels_last"] == float("inf")
    (file,) = Path.home().glob(".cache/raysim/backends/*.json")
    file.write_text(json.dumps(dict.fromkeys(CHOICES, 2.0) | {"loop_channels_last": 1.0}))
    timed, ready = start(simulation)
    assert (timed.remembered, ready.channels_last) == (False, False)


def test_a_timing_changes_no_bit(monkeypatch):
    monkeypatch.setattr(time_backends, "PAYS", 0)
    simulation = experiment(wide, "a few sizes", placement=CUDA)
    events = []
    timed = simulation.run(None, on_event=events.append)
    (choice,) = (event.form for event in events if isinstance(event, rs.events.Timed))
    assert torch.equal(timed.x_P, simulation.replaced({"placement.gpu_backend": choice}).run(None).x_P)


RATES = []


@dataclasses.dataclass(frozen=True)
class Recording(rs.parts.Optimizer):
    lr: float

    def update(self, x_CP, grad_CP, state, lr):
        RATES.append(lr)
        x_CP -= lr * grad_CP


def test_a_timing_does_not_call_a_users_optimiser():
    timed, _ = start(experiment(wide, "equal", rounds=LONG).replaced({"local.optimizer": Recording(0.1)}))
    assert timed.form == "stacked"
    assert RATES
    assert 0 not in RATES  # the rate of a timing


def test_a_resumed_run_keeps_the_choice(tmp_path, capsys):
    simulation = experiment(wide, "equal", rounds=LONG, placement=CUDA)
    start(simulation)
    (file,) = Path.home().glob(".cache/raysim/backends/*.json")
    file.write_text(json.dumps(dict.fromkeys(CHOICES, 2.0) | {"stacked_channels_last": 1.0}))
    whole = simulation.replaced(rounds=3).run(None)
    simulation.replaced(rounds=1).run(tmp_path / "run", progress=True)
    said = " ".join("".join(capsys.readouterr()).split())
    assert "Timed earlier on this kind of GPU" in said
    assert "with the backend 'stacked' (channels last)" in said
    file.write_text(json.dumps(dict.fromkeys(CHOICES, 2.0) | {"loop": 1.0}))
    events = []
    resumed = rs.resume(tmp_path / "run", simulation.replaced(rounds=3), on_event=events.append)
    assert [(e.form, e.channels_last) for e in events if isinstance(e, rs.events.Ready)] == [
        ("stacked", True)
    ]
    assert torch.equal(resumed.x_P, whole.x_P)


def test_fastest_tries_channels_last_too():
    backends = prepare(experiment(wide, "equal", placement=CUDA, execution=rs.Execution("fastest"))).backends
    assert set(backends) >= CHOICES


@pytest.mark.parametrize(("network", "backend"), [(wide, "stacked"), ("group norm", "loop")])
def test_a_sweep_is_timed_once_and_vectorised_only_where_a_stack_wins(prefer, monkeypatch, network, backend):
    monkeypatch.setattr(time_backends, "PAYS", 0)
    prefer(backend)
    lines = []
    simulation = experiment(network, "equal", placement=CUDA)
    sweep = rs.tuning.sweep(simulation, {"local.optimizer.lr": [0.1, 0.2]}, folder=None, tell=lines.append)
    assert [run.status for run in sweep.runs] == ["finished"] * 2
    assert sum("Running as" in line for line in lines) == 1
    assert any("were vectorised" in line for line in lines) == (backend == "stacked"), lines


def test_all_runs_of_a_study_share_the_choice(monkeypatch, tmp_path):
    monkeypatch.setattr(time_backends, "PAYS", 0)
    simulation = experiment(wide, "equal", placement=CUDA)
    variants = {"small": simulation.replaced({"local.batch_size": 2}), "large": simulation}
    for _ in range(2):  # the second time it finds its runs
        rs.Study("both", variants, seeds=2).run(tmp_path / "study")
    files = list((tmp_path / "study").rglob("manifest.json"))
    assert {json.loads(file.read_text())["form"] for file in files} == {"stacked"}
    texts = [file.read_text() for file in (tmp_path / "study").rglob("experiment.yaml")]
    assert sum("gpu_backend: stacked" in text for text in texts) == 4
