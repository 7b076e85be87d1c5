"""Schedule-free AdamW against its formulas and its authors' package, also where rounds replace the model."""

import pytest
import torch
from torch import nn

import raysim as rs
from tests.support.experiments import arrays
from tests.system.reference.comparison import differences
from tests.system.reference.features import FEATURES, experiment
from tests.system.reference.simulator import Simulator
from tests.system.reference.steps import ScheduleFree
from tests.tuning import stacks

O, R = rs.optimizers, rs.rules
DATA = arrays(n=40)
X, Y = (torch.from_numpy(a) for a in (DATA.load().x_train, DATA.load().y_train))
FREE = O.ScheduleFreeAdamW(rs.schedules.WarmUp(steps=4, then=0.05), 0.8, 0.99, weight_decay=0.1)


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(5, 6), nn.Tanh(), nn.Linear(6, 3))


def simulation(clients, steps, rounds):
    return rs.Simulation(
        data=DATA,
        partition=rs.partitions.Explicit([part.tolist() for part in torch.arange(40).chunk(clients)]),
        model=network(),
        local=rs.Local(FREE, steps=steps, keep_state=True),
        rounds=rounds,
    )


def flat(model):
    return nn.utils.parameters_to_vector(model.parameters()).detach()


def test_one_client_has_the_weights_that_the_package_evaluates():
    package, model = pytest.importorskip("schedulefree"), network()
    optimizer = package.AdamWScheduleFree(
        model.parameters(), 0.05, (0.8, 0.99), weight_decay=0.1, warmup_steps=5
    )
    optimizer.train()
    for _ in range(60):
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(X), Y).backward()
        optimizer.step()
    optimizer.eval()
    torch.testing.assert_close(simulation(1, 3, 20).run(None).x_P, flat(model), rtol=0, atol=2e-5)


@pytest.mark.slow
@pytest.mark.parametrize(("clients", "steps"), [(1, 4), (4, 1)])
def test_as_if_both_x_and_z_were_averaged(clients, steps):
    model = network().double()
    each = [ScheduleFree(FREE) for _ in range(clients)]
    x = z = flat(model)
    for k in range(24):
        for own, inputs, labels in zip(each, X.chunk(clients), Y.chunk(clients), strict=True):
            own.x, own.z = x, z
            nn.utils.vector_to_parameters(own.y(), model.parameters())
            loss = nn.functional.cross_entropy(model(inputs.double()), labels)
            grad = nn.utils.parameters_to_vector(torch.autograd.grad(loss, list(model.parameters())))
            own.step(grad, 0.05 * min(1, (k + 1) / 5))
        x, z = sum(own.x for own in each) / clients, sum(own.z for own in each) / clients
    got = simulation(clients, steps, 24 // steps).run(None).x_P
    torch.testing.assert_close(got.double(), x, rtol=0, atol=2e-5)


@pytest.mark.slow
@pytest.mark.parametrize(
    "choice",
    [
        {"work": "epochs", "model": "normalised", "schedule": "warm, stable, decay", "form": "stacked"},
        {"rule": "FedProx", "keep": "output", "clipping": "short gradients", "batches": "two batches"},
        {"rule": "alone", "cohort": "five", "form": "in place"},
    ],
)
@pytest.mark.filterwarnings("ignore")
def test_kept_state_as_in_the_plain_simulator(choice):
    first = {name: next(iter(values)) for name, values in FEATURES.items()}
    sim = experiment(first | choice | {"optimizer": "schedule-free"}).replaced({"local.keep_state": True})
    assert not list(differences(sim.run(None), Simulator(sim).run()))


def test_trials_of_a_sweep_train_as_one_stack():
    trials = [
        O.ScheduleFreeAdamW(lr, b, b, 0.01, decay) for lr, b, decay in ((0.02, 0.9, 0.0), (0.05, 0.5, 0.1))
    ]
    sims = stacks.every(trials, keep_state=True, rounds=3, cohort=None)
    stacks.together(sims)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"rule": R.DiLoCo()}, "the rule DiLoCo. Set keep_state=False"),
        ({"rule": R.FedAvgM()}, "a server optimiser"),
        ({"cohort": 2}, "Simulation.cohort"),
        ({"uplink": [rs.compressors.TopK(0.5)]}, "Simulation.uplink"),
        ({"downlink": rs.compressors.TopK(0.5)}, "Simulation.downlink"),
        ({"rule": R.Averaging(O.ScheduleFreeAdamW(0.1))}, "Use it as Local.optimizer"),
        ({"local.layers": [O.Layers(max_axes=1, weight_decay=0)]}, "steps of the whole network"),
    ],
)
def test_refusals(changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        simulation(4, 1, 1).replaced(changes).run(None)
