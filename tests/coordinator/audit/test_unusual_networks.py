"""Networks that do unusual things train as in plain PyTorch, or are refused with the place of the difference."""

import copy
import functools
import random

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients import backends
from raysim._clients.neural_network import linear_chain_training
from raysim._coordinator.preparation import build_and_check_network
from raysim._coordinator.prepare import prepare
from raysim.losses import ModelLoss
from tests.coordinator.audit.audited_experiments import SGD, SHARES, assert_weights, experiment, perceptron
from tests.support.plain import Calling, X, Y, made

IMAGES = torch.randn(60, 2, 8, 8, generator=torch.Generator().manual_seed(2))
MASK = (torch.arange(30).view(5, 6) % 2).float()


def by_torch(build, x=X, optimizer=None, loss=lambda net, x, y: F.cross_entropy(net(x), y)):
    """The weights after two rounds of federated averaging. No network is copied."""
    weights = made(build)().state_dict()
    for _ in range(2):
        ends = []
        for share in SHARES:
            net = made(build)()
            net.load_state_dict(weights)
            steps = (optimizer or functools.partial(torch.optim.SGD, **SGD))(net.parameters())
            for batch in torch.tensor(share).split(8):
                steps.zero_grad()
                loss(net, x[batch], Y[batch]).backward()
                steps.step()
            ends.append({name: t * len(share) / 60 for name, t in net.state_dict().items()})
        weights = {name: sum(end[name] for end in ends) for name in weights}
    return weights


def around(forward, *more):
    """Two linear layers with a forward function of (first, last, x, further layers)."""
    return lambda: Calling(
        lambda layers, x: forward(layers[0], layers[1], x, *layers[2:]),
        nn.Linear(6, 5),
        nn.Linear(5, 3),
        *(make() for make in more),
    )


def changed(change):
    return lambda: perceptron(change)


class Masked(nn.Sequential):
    """Its hook is a method, and reads an attribute of the parameter."""

    def __init__(self):
        super().__init__(*perceptron())
        self[0].weight.mask = MASK
        self[0].weight.register_hook(self.masked)

    def masked(self, gradient):
        return gradient * self[0].weight.mask - 0.1 * self[0].weight.detach().sign()


class Reversed(torch.autograd.Function):
    generate_vmap_rule = True

    @staticmethod
    def forward(x):
        return x.view_as(x)

    @staticmethod
    def setup_context(ctx, inputs, output):
        pass

    @staticmethod
    def backward(ctx, gradient):
        return -gradient


class Centred(Reversed):
    """Mixes examples in the backward pass alone, where padding would count."""

    @staticmethod
    def backward(ctx, gradient):
        return gradient - gradient.mean(0)


def without_gradient(first, last, x):
    with torch.no_grad():
        h = first(x).tanh()
    return last(h)


def experts(first, last, x, rare):
    """A layer that only some batches reach."""
    h, chosen = first(x).tanh(), x[:, 0] > 1
    return last(torch.where(chosen[:, None], rare(h), h) if chosen.any() else h)


def hooked_dropout():
    net = nn.Sequential(nn.Linear(6, 5), nn.Dropout(0.0), nn.Linear(5, 3))
    net[1].register_forward_hook(lambda layer, x, out: out.sin())
    return net


def halved(p):
    p.grad.mul_(0.5)


UNUSUAL = {
    "mask on a gradient": changed(lambda net: net[0].weight.register_hook(lambda g: g * MASK)),
    "rare clipping": changed(lambda net: net[2].bias.register_hook(lambda g: g.clamp(-0.3, 0.3))),
    "hook as a method": Masked,
    "hook after accumulation": changed(lambda net: net[0].bias.register_post_accumulate_grad_hook(halved)),
    "backward hook": changed(lambda net: net[1].register_full_backward_hook(lambda _, g, __: (2 * g[0],))),
    "hook on dropout": hooked_dropout,
    "dropout of all": around(lambda a, b, x, drop: b((h := a(x)) + drop(h)), lambda: nn.Dropout(1.0)),
    "no_grad": around(without_gradient),
    "detach": around(lambda a, b, x: b(a(x).detach())),
    "unused layer": around(lambda a, b, x, _: b(a(x).tanh()), lambda: nn.Linear(2, 2)),
    "experts": around(experts, lambda: nn.Linear(5, 5)),
    "reversed gradient": around(lambda a, b, x: b(Reversed.apply(a(x)))),
    "centred gradient": around(lambda a, b, x: b(Centred.apply(a(x)))),
    "gradient through data": around(lambda a, b, x: b(F.linear(x, a.weight.data, a.bias).tanh())),
}


@pytest.mark.slow
@pytest.mark.parametrize("form", ["auto", "loop", "stacked"])
@pytest.mark.parametrize("name", UNUSUAL)
@pytest.mark.filterwarnings("ignore:.*clients train in a loop")
def test_unusual_networks_train_as_in_torch(name, form):
    assert_weights(experiment(UNUSUAL[name], form).run(None), by_torch(UNUSUAL[name]))


def test_a_stack_is_held_to_the_loop_on_a_padded_batch():
    """A GPU has only this check of its stacks."""
    with pytest.warns(UserWarning, match="cannot be vectorised over clients .its gradients differ"):
        assert prepare(experiment(UNUSUAL["centred gradient"], "stacked")).backend == "loop"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["mask on a gradient", "backward hook", "experts"])
def test_fastest_chooses_among_forms_that_agree(name):
    with pytest.warns(UserWarning, match="clients train in a loop"):
        assert_weights(experiment(UNUSUAL[name], "fastest").run(None), by_torch(UNUSUAL[name]))


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    [rs.rules.Averaging(), rs.rules.FedProx(mu=0.1), rs.rules.Gossip(rs.topologies.Ring()), rs.rules.APFL()],
    ids=repr,
)
def test_decay_skips_parameters_without_a_gradient(rule):
    build, adamw = UNUSUAL["no_grad"], rs.optimizers.AdamW(lr=0.1, weight_decay=0.5)
    weights = experiment(build, optimizer=adamw, rule=rule).run(None).weights(client="server")
    torch.testing.assert_close(weights["layers.0.weight"], made(build)().layers[0].weight.detach())


def test_decay_on_the_server_names_a_parameter_without_a_gradient():
    rule = rs.rules.Averaging(server=rs.optimizers.AdamW(lr=0.1))
    with pytest.warns(UserWarning, match=r"'layers.0.weight' gets no gradient.*requires_grad_"):
        experiment(UNUSUAL["no_grad"], rule=rule).run(None)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
@pytest.mark.filterwarnings("ignore:.*clients train in a loop")
def test_hooks_of_a_given_network_reach_actors():
    sim = experiment(Masked, model=made(Masked)(), placement=rs.Placement(actors=1))
    assert_weights(sim.run(None), by_torch(Masked))


def in_bfloat16(first, last, x):
    with torch.autocast("cpu", torch.bfloat16):
        return last(first(x).relu()).float()


def test_autocast_in_forward_is_not_left_out():
    with pytest.raises(rs.ConfigError, match="fused"):
        experiment(around(in_bfloat16), "fused").run(None)
    assert_weights(experiment(around(in_bfloat16), "loop").run(None), by_torch(around(in_bfloat16)), 1e-3)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("convolution", "pool"),
    [
        ({}, nn.MaxPool2d((2,))),
        ({}, nn.MaxPool2d(2, stride=[])),
        ({}, nn.MaxPool2d([2], padding=(0,), dilation=(1,))),
        ({}, nn.AvgPool2d((2,), stride=())),
        ({"stride": (1,), "padding": (0,), "dilation": (1,)}, nn.MaxPool2d(np.int64(2))),
    ],
    ids=str,
)
def test_windows_in_every_notation(convolution, pool):
    build = lambda: nn.Sequential(
        nn.Conv2d(2, 4, 3, **convolution), nn.ReLU(), pool, nn.Flatten(), nn.Linear(36, 3)
    )
    result = experiment(build, "fused", IMAGES).run(None)
    assert_weights(result, by_torch(build, IMAGES), 1e-5)


# ---- what the check finds by itself --------------------------------------------------------------------------


def test_a_form_that_ignores_something_is_replaced(monkeypatch):
    """The recogniser is made blind to hooks."""
    monkeypatch.setattr(linear_chain_training, "is_plain", isinstance)
    monkeypatch.setattr(backends.InPlace, "stacks", False)
    build = changed(lambda net: net[1].register_full_backward_hook(lambda _, g, __: (1.01 * g[0],)))
    with pytest.warns(UserWarning, match=r"'inplace' the model does not train as in PyTorch: '0\."):
        assert_weights(experiment(build).run(None), by_torch(build))


class Aliased(nn.Module):
    def __init__(self):
        super().__init__()
        self.first, self.last = nn.Linear(6, 6), nn.Linear(6, 3)
        self.again = self.first.weight.detach()  # follows the weight in PyTorch

    def forward(self, x):
        return self.last(self.first(x).tanh() @ self.again)


GLOBAL = perceptron()
GLOBAL[1].register_forward_hook(lambda layer, x, out: out * GLOBAL[0].bias)


@pytest.mark.parametrize(
    ("build", "says"),
    [
        (Aliased, "its layer 'last' has other outputs"),
        (lambda: GLOBAL, "its layer '1' has other outputs"),
    ],
)
def test_networks_whose_copy_trains_otherwise_are_refused(build, says):
    with pytest.raises(rs.ConfigError, match=says):
        experiment(build).run(None)


def test_a_rare_draw_from_another_generator_is_noticed():
    for draw in (random.random, np.random.random):
        random.seed(0), np.random.seed(0)  # noqa: NPY002
        with pytest.warns(UserWarning, match="NumPy or Python"):
            ready = prepare(experiment(around(lambda a, b, x, draw=draw: b(a(x) * (draw() > 1e-6)))))
        assert ready.backend == "own"


class Features:
    def keep(self, layer, inputs, out):
        self.last = out


@pytest.mark.slow
def test_the_users_network_is_as_before():
    net = nn.Sequential(nn.Linear(6, 5), nn.BatchNorm1d(5), nn.Dropout(0.5), nn.Linear(5, 3))
    net[3].register_forward_hook(Features().keep)
    net[0].weight.grad = gradient = torch.ones(5, 6)
    net[2].eval()
    before, state = copy.deepcopy(net.state_dict()), torch.get_rng_state()
    prepare(experiment(None, model=net))
    torch.testing.assert_close(copy.deepcopy(net).state_dict(), before, rtol=0, atol=0)
    assert [layer.training for layer in net] == [True, True, False, True]
    assert "forward" not in vars(net[2])
    assert net[0].weight.grad is gradient
    assert net[0].bias.grad is None
    assert torch.equal(state, torch.get_rng_state())


@pytest.mark.slow
def test_rounding_in_deep_networks_is_no_difference():
    def deep():
        block = lambda: (nn.Conv2d(8, 8, 3, padding=1), nn.BatchNorm2d(8), nn.ReLU(), nn.Dropout2d(0.1))
        blocks = (layer for _ in range(25) for layer in block())
        return nn.Sequential(nn.Conv2d(2, 8, 7), *blocks, nn.Flatten(), nn.Linear(32, 3))

    ready = prepare(experiment(None, x=IMAGES, model=deep))
    assert ready.network.facts.channels_last


def test_rounding_in_16_bits_is_no_difference():
    def frozen_in_half(first, last, x, base):
        return last(base(first(x).bfloat16()).float())

    base = lambda: nn.Sequential(*(nn.Linear(5, 5) for _ in range(4))).bfloat16().requires_grad_(False)
    assert prepare(experiment(around(frozen_in_half, base), "stacked")).backend == "stacked"


# ---- evaluation mode -----------------------------------------------------------------------------------------


def normalised():
    return nn.Sequential(nn.Linear(6, 5), nn.BatchNorm1d(5), nn.Tanh())


class Holding(nn.Sequential):
    def train(self, mode=True):
        super().train(mode)
        self[0].eval()
        return self


def with_a_pretrained_block():
    return nn.Sequential(normalised().eval(), nn.Linear(5, 3))


@pytest.mark.slow
def test_a_trained_block_leaves_evaluation_mode(tmp_path):
    sim = experiment(with_a_pretrained_block)
    sim.replaced(rounds=1).run(tmp_path)
    result = rs.resume(tmp_path, sim)
    assert_weights(result, by_torch(lambda: with_a_pretrained_block().train()), 1e-5)
    for read in (rs.Result.read(tmp_path, sim), rs.Result.read(tmp_path, network=with_a_pretrained_block())):
        assert torch.equal(read.model()(X), result.model()(X))


@pytest.mark.slow
def test_a_trained_block_drops_out():
    build = lambda: nn.Sequential(nn.Sequential(nn.Linear(6, 3), nn.Dropout()).eval())
    assert torch.equal(experiment(build).run(None).x_P, experiment(lambda: build().train()).run(None).x_P)


@pytest.mark.slow
def test_a_run_whose_block_stayed_in_evaluation_mode_resumes_so(tmp_path, monkeypatch):
    sim = experiment(with_a_pretrained_block)
    with monkeypatch.context() as earlier:
        earlier.setattr(build_and_check_network, "layers_of_trained_blocks", lambda *arguments: ())
        expected = sim.run(None)
        sim.replaced(rounds=1).run(tmp_path)
    assert torch.equal(rs.resume(tmp_path, sim).x_P, expected.x_P)
    assert torch.equal(rs.Result.read(tmp_path, sim).model()(X), expected.model()(X))


@pytest.mark.slow
@pytest.mark.parametrize(
    "build",
    [
        lambda: nn.Sequential(normalised().eval().requires_grad_(False), nn.Linear(5, 3)),
        lambda: Calling(lambda nets, x: nets[1](nets[0](x).detach()), normalised().eval(), nn.Linear(5, 3)),
        lambda: Holding(normalised(), nn.Linear(5, 3)).train(),
        lambda: nn.Sequential(nn.Linear(6, 3), nn.BatchNorm1d(3).eval()),
    ],
    ids=["frozen", "without a gradient", "held by the network", "single layer"],
)
def test_evaluation_mode_that_is_intended_stays(build):
    assert prepare(experiment(build)).statistics == 0


@pytest.mark.slow
def test_a_trained_model_trains_on_in_training_mode(tmp_path):
    trained = experiment(lambda: nn.Sequential(*normalised(), nn.Linear(5, 3))).run(None).model()
    again = experiment(lambda: trained).run(tmp_path)
    assert not any(layer.training for layer in trained.modules())
    assert_weights(again, by_torch(lambda: copy.deepcopy(trained).train()), 1e-5)
    assert torch.equal(rs.Result.read(tmp_path, network=trained).model()(X), again.model()(X))


@pytest.mark.slow
def test_a_run_with_frozen_statistics_opens_with_a_network_in_evaluation_mode(tmp_path):
    held = nn.Sequential(*normalised(), nn.Linear(5, 3))
    held[1].eval()
    result = experiment(lambda: held).run(tmp_path)
    assert torch.equal(rs.Result.read(tmp_path, network=held.eval()).model()(X), result.model()(X))


# ---- losses that networks compute ----------------------------------------------------------------------------


class Own(nn.Module):
    def __init__(self, loss, norm=nn.Identity):
        super().__init__()
        self.net, self.loss = nn.Sequential(nn.Linear(6, 3), norm(3)), loss

    def forward(self, x, labels):
        return self.loss(self.net, x, labels) if self.training else F.cross_entropy(self.net(x), labels)


def mixup(net, x, y):
    out = net(0.7 * x + 0.3 * x.roll(1, 0))
    return 0.7 * F.cross_entropy(out, y) + 0.3 * F.cross_entropy(out, y.roll(1, 0))


def contrastive(net, x, y):
    return F.cross_entropy(net(x) @ net(x.flip(1)).T, torch.arange(len(x)))


OF_BATCHES = {
    "mixup": lambda: Own(mixup),
    "class weights": lambda: Own(lambda net, x, y: F.cross_entropy(net(x), y, torch.tensor([1.0, 2, 3]))),
    "sum": lambda: Own(lambda net, x, y: F.cross_entropy(net(x), y, reduction="sum")),
    "contrastive": lambda: Own(contrastive),
    "normalised": lambda: Own(mixup, nn.BatchNorm1d),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", OF_BATCHES)
def test_losses_of_batches(name):
    build = OF_BATCHES[name]
    if name == "normalised":
        with pytest.raises(rs.ConfigError, match="on_batches"):
            experiment(build, loss=ModelLoss()).run(None)
    result = experiment(build, loss=ModelLoss(on_batches=name == "normalised")).run(None)
    assert_weights(result, by_torch(build, loss=lambda net, x, y: net(x, y)), 1e-5)
    assert result.metrics["loss"].iloc[-1] == pytest.approx(result.model()(X, Y).item(), rel=1e-5)


@pytest.mark.slow
def test_mixing_at_random_is_noticed_and_seeded():
    def shuffled(net, x, y):
        share, order = torch.rand(()), torch.randperm(len(x))
        return F.cross_entropy(net(F.dropout(share * x + (1 - share) * x[order], 0.1)), y)

    sim = experiment(lambda: Own(shuffled), loss=ModelLoss())
    assert torch.equal(sim.run(None).x_P, sim.replaced(loss=ModelLoss(on_batches=True)).run(None).x_P)


@pytest.mark.slow
@pytest.mark.parametrize("on_batches", [False, True])
@pytest.mark.parametrize(
    ("draw", "says"),
    [
        (lambda: np.random.beta(2, 2), "NumPy or Python"),  # noqa: NPY002
        (torch.distributions.Beta(2.0, 2.0).sample, "cannot replace|vmap"),
    ],
)
def test_draws_that_keys_cannot_replace_are_seeded_in_plain_copies(draw, says, on_batches):
    build = lambda: Own(lambda net, x, y: F.cross_entropy(net(x * draw()), y))
    sim = experiment(build, loss=ModelLoss(on_batches=on_batches))
    with pytest.warns(UserWarning, match=says):
        first, second = sim.run(None), sim.run(None)
    assert torch.equal(first.x_P, second.x_P)
