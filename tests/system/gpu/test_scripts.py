"""Scripts that run in plain PyTorch on a machine with a GPU run in raysim, wherever they put their tensors."""

import functools

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim._clients.user_training.detect_gpu_code import refers_to_gpu
from tests.support.cases_in_turn import in_turn
from tests.system.gpu.both import CPU, CUDA, close, python, run
from tests.system.gpu.scripts import (
    ARRAYS,
    DEVICE,
    SETS,
    X,
    by_argument,
    fit,
    measure_on_cpu,
    network,
    on_cpu,
    on_global,
    script,
)

AUTO = rs.Placement()
SGD = rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, batch_size=4)


def by_method(model, loader):
    fit(model.cuda(), loader, lambda t: t.cuda())


def by_default(model, loader, device=None):
    device = device or torch.device("cuda:0" if torch.cuda.is_available() else "cpu")
    fit(model.to(device), loader, lambda t: t.to(device))


def measure_on_global(model, loader):
    return sum(F.cross_entropy(model(x.to(DEVICE)), y.to(DEVICE)).item() for x, y in loader) / len(loader)


def assert_on_gpu(sim, plain, placement=AUTO):
    """It trains on the GPU without a warning, to the numbers of the script for CPUs."""
    there, ready, _ = run(sim, placement)
    assert "GPU" in ready.device
    close(there, run(plain, CPU)[0])


# ---- training functions ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("test", "train"),
    in_turn([measure_on_cpu, measure_on_global], [on_global, by_method, by_default, by_argument]),
)
def test_a_function_for_the_gpu_gets_it(train, test):
    rule = rs.rules.FedProx(mu=0.5)
    assert_on_gpu(script(train, test, rule=rule), script(rule=rule))


def test_a_function_for_the_cpu_stays_there_beside_a_test_for_the_gpu():
    there, ready, _ = run(script(on_cpu, measure_on_global), AUTO)
    assert ready.device == "on the CPU"
    assert torch.equal(there.x_P, run(script(), CPU)[0].x_P)


def test_asking_about_a_gpu_does_not_name_one():
    def asks(model, device):
        if torch.cuda.is_available() and device.type == "cuda":
            torch.backends.cuda.matmul.allow_tf32 = False

    assert not refers_to_gpu(asks)
    assert refers_to_gpu(functools.partial(asks, device=torch.device("cuda")))


def remembering(model, loader, client, device):
    """Uses all that lies on the model's device: its state, and the rule's loss with its frozen networks."""
    client.state["sum"] = client.state.get("sum", 0) + model[-1].bias.detach()
    model[-1].bias.data += 0.1 * client.state["sum"] + torch.zeros(3, device=device)
    fit(model, loader, loss=client.loss)


@pytest.mark.parametrize(
    ("placement", "device", "cure"), [(CUDA, "cpu", "=cpu"), (CPU, "cuda", "gpus_per_actor")]
)
def test_a_function_that_needs_the_other_device_gets_it_with_a_warning(placement, device, cure):
    written_for = lambda device: script(
        functools.partial(remembering, device=device),
        rule=rs.rules.MOON(mu=1.0),
        **ARRAYS,
        loss=rs.losses.CrossEntropy(),
    )
    with pytest.warns(UserWarning, match=f"Local.train fails with the model on the.*{cure}"):
        there = run(written_for(device), placement)[0]
    close(there, run(written_for("cpu"), CPU)[0])


def test_a_function_that_works_nowhere_is_told_the_cure():
    def forgets_labels(model, loader, device):
        fit(model, loader, loss=lambda model, x, y: F.cross_entropy(model(x.to(DEVICE)), y))

    with pytest.raises(
        rs.ClientError, match=r"(?s)same device.*to one device.*placement.device.*forgets_labels"
    ):
        script(forgets_labels).run(None)


def test_another_error_is_not_tried_on_the_other_device():
    devices = set()

    def failing(model, loader, device):
        devices.add(device.type)
        raise KeyError("label")

    with pytest.raises(rs.ClientError, match="KeyError"):
        script(failing).run(None)
    assert devices == {"cuda"}


def test_a_function_that_is_the_first_to_use_cuda_is_seeded():
    code = """
import torch
from tests.system.gpu.both import CPU
from tests.system.gpu.scripts import script
def noisy(model, loader):
    model[0].bias.data += torch.randn(5, device="cuda").cpu()
assert not torch.cuda.is_initialized()
first, second = (script(noisy, placement=CPU).run(None).x_P for _ in range(2))
assert torch.equal(first, second)
"""
    python("-c", code)


class Client:
    """A NumPyClient of Flower."""

    def __init__(self, model, loader):
        self.model, self.loader = model, loader

    def fit(self, parameters, config):
        self.model.load_state_dict(
            dict(zip(self.model.state_dict(), map(torch.tensor, parameters), strict=True))
        )
        on_global(self.model, self.loader)
        return [tensor.cpu().numpy() for tensor in self.model.state_dict().values()], 12, {}


def test_a_flower_client():
    assert_on_gpu(script(lambda model, loader: rs.flower.fit(Client(model, loader), model)), script())


def test_a_study_trains_each_seed_on_the_gpu():
    def tells(model, loader):
        on_global(model, loader)
        return {"gpu": float(model[0].weight.is_cuda)}

    def study(sim):
        variants = {"FedAvg": sim, "FedProx": sim.replaced(rule=rs.rules.FedProx(mu=0.5))}
        return rs.Study("rules", variants, seeds=2).run(None)

    there = study(script(tells, measure_on_global, model=lambda: network().to(DEVICE)))
    here = study(script())
    for label, tables in there.runs.items():
        for found, expected in zip(tables, here.runs[label], strict=True):
            assert found.loss.tolist() == pytest.approx(expected.loss.tolist(), rel=1e-4)
            assert found.train_gpu.iloc[-1] == 1


def test_a_script_for_the_gpu_resumes(tmp_path):
    sim = script(on_global, model=lambda: network().to(DEVICE))
    sim.replaced(rounds=1).run(tmp_path)
    assert torch.equal(rs.resume(tmp_path, sim).x_P, sim.run(None).x_P)


# ---- raysim's own items ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "refusal"), [({"pin_memory": True}, "cannot pin"), ({"num_workers": 1}, "forked subprocess")]
)
def test_a_loader_over_raysims_items_may_pin_and_have_workers(options, refusal):
    with pytest.raises(RuntimeError, match=refusal):
        list(DataLoader(TensorDataset(X.cuda()), 4, **options))

    def written_with(**options):
        train = lambda model, loader, device: by_argument(
            model, DataLoader(loader.dataset, 4, **options), device
        )

        def test(model, loader, device):
            batches = DataLoader(loader.dataset, 4, **options)
            return sum(F.cross_entropy(model(x.to(device)), y.to(device)).item() for x, y in batches)

        return script(train, test, **ARRAYS, rounds=1)

    assert_on_gpu(written_with(**options), written_with())


# ---- raysim trains ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("data", "local"),
    in_turn(
        [ARRAYS, {"data": rs.data.TorchDataset(SETS[:2], SETS[2])}],
        [SGD, rs.Local(torch.optim.Adam, steps=2, batch_size=4)],
    ),
)
def test_a_network_on_the_gpu_trains_there_beside_a_test_for_the_cpu(data, local):
    assert_on_gpu(
        script(**data, local=local, model=lambda: network().to(DEVICE)), script(**data, local=local)
    )


def test_a_test_for_the_cpu_gets_the_predictions_of_a_rule():
    changes = {
        "local": SGD,
        "rule": rs.rules.FedProto(),
        "evaluation": rs.Evaluation(function=measure_on_cpu, test=0.3),
    }
    assert_on_gpu(script(**ARRAYS, **changes), script(**ARRAYS, **changes), CUDA)


class Recurrent(nn.Module):
    """Creates its first state on a named device, as tutorials do."""

    def __init__(self, device):
        super().__init__()
        self.rnn, self.last, self.device = nn.GRU(2, 3, batch_first=True), nn.Linear(3, 3), device

    def forward(self, x):
        first = torch.zeros(1, len(x), 3).to(self.device)
        return self.last(self.rnn(x.to(self.device).view(-1, 2, 2), first)[0][:, -1])


def weighted(device):
    weight_K = torch.tensor([1.0, 2.0, 3.0], device=device)
    return lambda out, y: F.cross_entropy(out, y, weight_K, reduction="none")


NAMING = {
    "lazy layer": lambda device: {"model": lambda: nn.LazyLinear(3, bias=False).to(device)},
    "forward": lambda device: {"model": lambda: Recurrent(device)},
    "loss function": lambda device: {"loss": weighted(device)},
    "loss module": lambda device: {
        "loss": nn.CrossEntropyLoss(torch.tensor([1.0, 2.0, 3.0], device=device), reduction="none")
    },
}


@pytest.mark.parametrize("what", NAMING)
def test_a_network_or_loss_that_names_the_gpu_trains_on_either_device(what):
    written_for = lambda device: rs.Simulation(
        **({"model": network} | NAMING[what](device)), **ARRAYS, local=SGD, rounds=2
    )
    here = run(written_for("cpu"), CPU)[0]
    for placement in (AUTO, CPU):
        close(run(written_for(DEVICE), placement)[0], here)
