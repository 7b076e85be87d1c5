"""When a run takes the GPU, what it says and records about it, and programs that use it themselves."""

import json
import runpy
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.hardware.hardware_fingerprint import actor_mismatch_warning, kernels
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._coordinator.preparation import choose_device, device_advice
from raysim._coordinator.preparation.settings_from_checkpoint import read_resume_choices
from raysim._coordinator.prepare import prepare
from raysim._experiment.migrations.checkpoint_manifests import migrate_manifest
from raysim._tools.doctor import machine
from tests.support.commands import call
from tests.support.experiments import digits, same
from tests.support.plain import Calling, X, Y, with_batches
from tests.system.gpu.both import CPU, CUDA, close, python, run
from tests.system.gpu.networks import LARGE, Anywhere


class OwnOptimizer(rs.optimizers.SGD):
    """Code of a user."""


def several(gpu, count):
    gpu.count, torch.cuda._cached_device_count = count, None


# ---- device: auto ----------------------------------------------------------------------------------------------------


def test_a_gpu_is_taken_for_large_rounds():
    large = digits(**LARGE, rounds=1)
    there, ready, _ = run(large, rs.Placement())
    assert (ready.device, ready.form) == (f"on the GPU ({torch.cuda.get_device_name()})", "inplace")
    close(there, run(large.replaced(execution=rs.Execution(form="inplace")), CPU)[0], 1e-2)
    assert prepare(digits()).device == "cpu"  # some milliseconds
    assert prepare(large.replaced(execution=rs.Execution(form="fused"))).device == "cpu"  # runs on CPUs alone


def test_experiments_that_may_fail_on_a_gpu_stay_on_the_cpu(gpu):
    own = digits(**LARGE | {"local": rs.Local(OwnOptimizer(lr=0.1), steps=10, batch_size=32)})
    layers = lambda: (nn.Linear(64, 512), nn.Linear(512, 512), nn.Linear(512, 10))
    by_hand = lambda: Calling(lambda of, x: of[2](of[1](of[0](x.flatten(1).cpu()))), *layers())
    for sim, reason in ((own, "local.optimizer"), (digits(**LARGE | {"model": by_hand}), "same device")):
        ready = prepare(sim)
        assert ready.device == "cpu"
        assert reason in ready.unused
    gpu.others = 0.6 * gpu.memory
    assert "are free" in prepare(digits(**LARGE)).unused


def test_a_resumed_run_stays_on_its_kind_of_device(gpu):
    sim, on_cpu = digits(**LARGE), {"form": "fused", "block": 3}
    began = {"origin": {"machine": {"gpu": "NVIDIA H200"}}}
    ready = prepare(sim, read_resume_choices(migrate_manifest(on_cpu)))  # format 1 recorded no device
    assert (ready.device, ready.backend, ready.block) == ("cpu", "fused", 3)
    ready = prepare(sim, read_resume_choices(began | on_cpu | {"device": "cpu"}))  # and went on on a laptop
    assert (ready.device, ready.backend) == ("cuda", "inplace")
    several(gpu, 0)
    ready = prepare(sim, read_resume_choices(began | {"form": "stacked", "block": 30, "device": "cuda"}))
    assert ready.device == "cpu"
    assert ready.backend != "stacked"
    with pytest.raises(rs.ConfigError, match="nvidia-smi"):
        prepare(sim.replaced(placement=CUDA))


def test_advice_for_gpus_and_actors_without_work(gpu, monkeypatch, tmp_path):
    several(gpu, 2)
    advice = lambda **place: " ".join(
        device_advice.idle_hardware_advice(prepare(digits(**LARGE, placement=rs.Placement(**place))))
    )
    assert "placement.actors=2" in advice()
    assert "gpus_per_actor=1" in advice(actors=2)
    assert "execution.block=" in advice(actors=16, device="cpu")
    assert advice(actors=30, gpus_per_actor=1.0) == ""
    assert "2 of 32 actors" in advice(actors=32, gpus_per_actor=1.0)
    shared = {"actors": 4, "gpus_per_actor": 0.5}
    assert "MPS" in advice(**shared)
    (tmp_path / "control").touch()
    monkeypatch.setenv(choose_device.MPS[0], str(tmp_path))
    assert advice(**shared) == ""


# ---- run folders -----------------------------------------------------------------------------------------------------

KEPT = rs.Local(rs.optimizers.Adam(lr=0.01), steps=2, batch_size=8, keep_state=True)


@pytest.mark.parametrize("rule", [rs.rules.FedDyn(alpha=0.1), rs.rules.FedBuff(buffer=4)])
def test_a_resumed_run_has_the_same_bits(rule, tmp_path):
    sim = digits(local=KEPT, rule=rule, placement=CUDA)
    sim.replaced(rounds=2).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", sim), sim.run(None))


def test_a_network_without_convolutions_trains_beside_a_cudnn_that_torch_refuses(tmp_path, monkeypatch):
    """The simulated GPU leaves out torch's check of versions, so this takes it from a second copy of its module."""
    older = SimpleNamespace(
        is_cuda=True,
        getVersionInt=lambda: 90800,
        getRuntimeVersion=lambda: (9, 8, 0),
        getCompileVersion=lambda: (9, 19, 0),
    )
    cudnn = torch.backends.cudnn.m
    monkeypatch.setattr(torch._C, "_cudnn", older, raising=False)

    def begin_process():
        copy = runpy.run_path(cudnn.__file__, run_name=f"{cudnn.__name__}.copy")
        monkeypatch.setattr(cudnn, "version", copy["version"])

    begin_process()
    with pytest.raises(RuntimeError, match="cuDNN version incompatibility"):
        torch.backends.cudnn.version()
    begin_process()
    assert [kernels("cuda")["cudnn"] for _ in range(2)] == ["90800"] * 2
    begin_process()
    digits(rounds=1, placement=CUDA).run(tmp_path / "run")
    begin_process()
    assert rs.resume(tmp_path / "run", digits(rounds=2, placement=CUDA)).status == "finished"


def test_a_run_records_its_gpu_and_a_resume_names_the_change(gpu, tmp_path):
    sim, first = digits(rounds=2, placement=CUDA), kernels("cuda")
    sim.run(tmp_path / "run")
    recorded = json.loads((tmp_path / "run/run.json").read_text())["origin"]["machine"]
    assert {
        "gpu": gpu.name,
        "cuda": "13.0",
        "cudnn": "91900",
        "precision": "auto",
    }.items() <= recorded.items()
    gpu.name = "NVIDIA L4"
    assert actor_mismatch_warning([first, first]) is None
    assert "Rehearsal GPU -> NVIDIA L4" in actor_mismatch_warning([first, kernels("cuda")])
    tf32 = sim.replaced(rounds=3, execution=rs.Execution(precision="tf32"))
    with pytest.warns(UserWarning, match="Rehearsal GPU -> NVIDIA L4, precision auto -> tf32"):
        rs.resume(tmp_path / "run", tf32)
    with pytest.warns(UserWarning, match=r"\(gpu Rehearsal GPU -> none\)"):
        rs.resume(tmp_path / "run", sim.replaced(rounds=4, placement=CPU))


# ---- commands --------------------------------------------------------------------------------------------------------


def test_the_doctor_finds_the_gpu():
    assert torch.cuda.get_device_name() in machine.gpus().what
    assert f"built for CUDA {torch.version.cuda}" in machine.torch().what


def test_plan_measures_the_gpu(tmp_path, capsys):
    (tmp_path / "small.yaml").write_text(digits(placement=CUDA).to_yaml())
    facts = tmp_path / "facts.json"
    assert call("plan", str(tmp_path / "small.yaml"), "--no-ray", "--calibration", str(facts)) == 0
    assert torch.cuda.get_device_name() in capsys.readouterr().out
    assert '"cuda"' in facts.read_text()


# ---- programs that use the GPU themselves ----------------------------------------------------------------------------


def test_networks_and_data_that_are_on_the_gpu_already(tmp_path):
    network = nn.Sequential(nn.BatchNorm1d(6), Anywhere())
    here = with_batches(lambda: network).replaced(model=network).run(None)
    network[1].scale = network[1].scale.cuda()
    given = {"model": network.cuda(), "data": (X.cuda(), Y.cuda(), X.cuda(), Y.cuda())}
    for i, placement in enumerate((CUDA, rs.Placement())):
        close(
            run(with_batches(lambda: network).replaced(**given), placement, tmp_path / str(i))[0], here, 1e-3
        )
    assert next(network.parameters()).is_cuda


def test_weights_that_are_drawn_on_the_gpu_follow_the_seed():
    code = """
import torch
from tests.support.plain import with_batches
weights = lambda seed: with_batches(lambda: torch.nn.Linear(6, 3, device="cuda"), seed=seed).initial_model().weight
first = weights(0)  # before CUDA is initialised
state = torch.cuda.get_rng_state()
assert torch.equal(first, weights(0)) and not torch.equal(first, weights(1))
assert torch.equal(state, torch.cuda.get_rng_state())
"""
    python("-c", code)


MADE = [
    getattr(rs.data, name)()
    for name in ("Digits", "GaussianRegression", "ComponentDecoupled", "Logistic", "Quadratic", "Teacher")
]


def everything(folder):
    """Numbers from each way into raysim."""
    sim = with_batches(Anywhere, placement=CUDA, checkpoint_every=1)
    result = sim.replaced(rounds=2).run(folder / "run")
    result.save(folder / "model.safetensors")
    private = (rs.privacy.Clip(norm=1.0), rs.privacy.GaussianMechanism(noise_multiplier=0.1))
    small = digits(rounds=2, record="clients", uplink=private, rule=rs.rules.Averaging(weighting="uniform"))
    recorded = small.run(folder / "small")
    recorded.save(folder / "model.pt2")
    gossip = digits(rounds=2, cohort=None, rule=rs.rules.Gossip(rs.topologies.ErdosRenyi(0.5)))
    over = {"local.optimizer.lr": {"log_uniform": [0.01, 0.1]}}
    return [
        result.x_P,
        result.model(1).scores.weight.detach(),
        rs.resume(folder / "run", sim).x_P,
        rs.Result.read(folder / "small").model()[1].weight.detach(),
        recorded.cohort(1).select_dtypes("number"),
        gossip.run(None).x_P,
        *(data.load().x_train for data in MADE),
        small.split(small.data.load())[0],
        rs.tuning.sweep(digits(rounds=1), over, samples=2, folder=None).table()["loss"],
        rs.Study.from_yaml(f"{digits(rounds=1).to_yaml()}study: {{variants: {{a: {{}}}}}}")
        .run(None)
        .table()["loss"],
    ]


def test_a_default_device_in_the_users_program_changes_nothing(tmp_path):
    for name in "ab":
        (tmp_path / name).mkdir()
    expected = everything(tmp_path / "a")
    try:
        torch.set_default_device("cuda")
        found = everything(tmp_path / "b")
        assert torch.ones(1).is_cuda
    finally:
        torch.set_default_device(None)
    for one, other in zip(found, expected, strict=True):
        np.testing.assert_array_equal(one, other)


# ---- torch's cache ---------------------------------------------------------------------------------------------------


def test_torchs_own_cache_is_no_other_programs_memory(gpu):
    gpu.memory = 3 << 30
    torch.empty(2 << 30, dtype=torch.uint8, device="cuda")
    assert torch.cuda.mem_get_info()[0] < gpu.memory / 4
    assert prepare(digits(**LARGE)).device == "cuda"


@pytest.mark.parametrize("in_steps", [False, True])
def test_a_run_leaves_nothing_in_the_cache(gpu, in_steps):
    sim, before = digits(rounds=1, placement=CUDA), torch.cuda.memory_allocated()
    if in_steps:
        trial = IncrementalRun(sim)
        trial.advance(1)
        trial.close()
    else:
        sim.run(None)
        assert torch.cuda.memory_allocated() <= before + 10_000  # constants may stay
    assert torch.cuda.memory_reserved() == torch.cuda.memory_allocated()
