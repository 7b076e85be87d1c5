"""Muon against ``torch.optim.Muon`` and its formulas, and which layers it takes for hidden matrices."""

import sys
from types import SimpleNamespace

import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.neural_network.find_hidden_matrices import expert_weight_names, hidden_matrix_names
from tests.support.experiments import arrays, digits
from tests.system.reference.steps import Steps
from tests.tuning import stacks

O = rs.optimizers
DATA = arrays(n=40, features=12)
MATRICES = ("0.weight", "2.weight", "4.weight", "6.weight")


def network():
    """Tall, wide and two square matrices, an output layer, and biases."""
    torch.manual_seed(0)
    layers = [nn.Linear(a, b) for a, b in ((12, 20), (20, 8), (8, 8), (8, 8))]
    return nn.Sequential(*(m for layer in layers for m in (layer, nn.Tanh())), nn.Linear(8, 3))


def trained(optimizer, form="loop", **local):
    """The parameters of one client after two rounds of two steps on all of its data."""
    return (
        rs.Simulation(
            data=DATA,
            partition=rs.partitions.IID(1),
            model=network(),
            local=rs.Local(optimizer, steps=2, keep_state=True, **local),
            execution=rs.Execution(form),
            rounds=2,
        )
        .run(None)
        .model()
        .state_dict()
    )


def backward(model):
    dataset = DATA.load()
    x, y = torch.from_numpy(dataset.x_train).to(model[0].weight), torch.from_numpy(dataset.y_train)
    model.zero_grad()
    nn.functional.cross_entropy(model(x), y).backward()


def assert_same_change(got, model, tolerance):
    for (name, right), start in zip(model.named_parameters(), network().parameters(), strict=True):
        assert (got[name] - right).norm() < tolerance * (right - start).norm(), name


@pytest.mark.slow
@pytest.mark.parametrize("nesterov", [True, False])
@pytest.mark.parametrize("half", [True, False])
def test_as_torch_with_adamw_for_the_other_layers(nesterov, half, monkeypatch):
    """Within the rounding of torch's bfloat16, and closely without it."""
    if not half:
        monkeypatch.setattr(torch.Tensor, "bfloat16", torch.Tensor.clone)
        without_half = SimpleNamespace(
            **vars(torch) | {"bfloat16": torch.float32}
        )  # newer versions name the type
        monkeypatch.setattr(sys.modules["torch.optim._muon"], "torch", without_half)
    model = network()
    named = dict(model.named_parameters())
    optimizers = (
        torch.optim.Muon([named.pop(n) for n in MATRICES], 0.005, 0.5, momentum=0.9, nesterov=nesterov),
        torch.optim.AdamW(named.values(), lr=0.001, betas=(0.9, 0.95), weight_decay=0.5),
    )
    for _ in range(4):
        backward(model)
        for optimizer in optimizers:
            optimizer.step()
    got = trained(O.Muon(0.005, 0.9, 0.5, nesterov=nesterov, adamw_factor=0.2))
    assert_same_change(got, model, 0.2 if half else 1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked", "inplace"])
@pytest.mark.parametrize("by_layer", [False, True])
def test_as_its_formulas_under_a_schedule(form, by_layer):
    muon = O.Muon(rs.schedules.WarmUp(steps=3, then=0.02), weight_decay=0.5)
    model, decay = network().double(), lambda p: 0 if by_layer and p.dim() == 1 else 0.5
    steps = [
        Steps(O.Muon(1, weight_decay=decay(p)), p.shape if name in MATRICES else None)
        for name, p in model.named_parameters()
    ]
    for k in range(4):
        backward(model)
        for own, p in zip(steps, model.parameters(), strict=True):
            p.data = own.step(p.data.flatten(), p.grad.flatten(), 0.02 * (k + 1) / 4).view_as(p)
    layers = [O.Layers(max_axes=1, weight_decay=0)] * by_layer
    assert_same_change(trained(muon, form, layers=layers), model, 1e-3)


def test_filters_are_matrices_and_the_server_may_use_it():
    torch.manual_seed(0)
    model = nn.Sequential(nn.Conv2d(1, 12, 3), nn.BatchNorm2d(12), nn.Flatten(), nn.Linear(12 * 36, 10))
    sim = digits(model=model, rounds=1, execution=rs.Execution("loop"))
    plain = sim.run(None).model()
    got = sim.replaced(rule=rs.rules.Averaging(O.Muon(0.1))).run(None).model()
    x, change = (w.detach().double().flatten() for w in (model[0].weight, model[0].weight - plain[0].weight))
    right = Steps(O.Muon(0.1), model[0].weight.shape).step(x, change, 0.1)
    torch.testing.assert_close(got[0].weight.detach().flatten().double(), right, rtol=0, atol=1e-4)
    assert torch.equal(got[1].running_var, plain[1].running_var)


class Mixture(nn.Module):
    """A filter and three experts, whose tensors both have three axes."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.filter = nn.Conv1d(3, 6, 4)
        self.experts = nn.Parameter(torch.randn(3, 8, 6) * torch.tensor([0.1, 0.5, 1.0]).view(3, 1, 1))
        self.head = nn.Linear(24, 3)

    def forward(self, x):
        features = self.filter(x.view(-1, 3, 4)).flatten(1)
        return self.head(torch.einsum("erc,bc->ber", self.experts, features).tanh().flatten(1))


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"local.layers": [O.Layers("head.*", lr_factor=2)]},
        {"local.optimizer": O.SGD(1.0), "rule": rs.rules.Averaging(O.Muon(0.1))},
    ],
    ids=["clients", "by layer", "server"],
)
def test_each_expert_is_a_matrix_and_a_filter_is_one(changes):
    sim = rs.Simulation(
        data=DATA,
        partition=rs.partitions.IID(1),
        model=Mixture(),
        local=rs.Local(O.Muon(0.1), steps=1),
        rounds=1,
    )
    got = sim.replaced(changes).run(None).weights()
    model, dataset = Mixture().double(), DATA.load()
    scores = model(torch.from_numpy(dataset.x_train).double())
    nn.functional.cross_entropy(scores, torch.from_numpy(dataset.y_train)).backward()
    weights = [*model.experts.detach(), model.filter.weight.detach()]
    gradients = [*model.experts.grad, model.filter.weight.grad]
    for found, weight, gradient in zip(
        [*got["experts"], got["filter.weight"]], weights, gradients, strict=True
    ):
        right = Steps(O.Muon(0.1), weight.shape).step(weight.flatten(), gradient.flatten(), 0.1)
        torch.testing.assert_close(found.flatten().double(), right, rtol=0, atol=1e-4)


def test_experts_are_told_from_filters():
    holding = lambda kind: type(kind, (nn.ParameterDict,), {})({"w": torch.ones(4, 5, 3)})
    model = nn.ModuleDict(
        {
            "moe": holding("Layer"),
            "up": holding("ParallelExperts"),
            "plain": holding("Layer"),
            "experts": nn.ModuleList([holding("Expert")]),
            "shared_experts": nn.utils.parametrizations.weight_norm(nn.Conv1d(4, 5, 3)),
        }
    )
    assert expert_weight_names(model) == {"moe.w", "up.w"}


def test_trials_of_a_sweep_train_as_one_stack():
    numbers = ((0.02, 0.9, 0.0, 0.1), (0.01, 0.5, 0.1, 0.3))
    trials = [O.Muon(lr, m, decay, adamw_factor=f, beta1=m, eps=0.01) for lr, m, decay, f in numbers]
    sims = stacks.every(trials, keep_state=True, rounds=3, model=rs.models.MLP((8,), activation="tanh"))
    stacks.together(sims)


class Vision(nn.Module):
    """Its head is defined first, and it has tables that are no ``nn.Embedding``."""

    def __init__(self):
        super().__init__()
        self.cls_token, self.pos_embed = nn.Parameter(torch.ones(1, 1, 8)), nn.Parameter(torch.ones(1, 5, 8))
        self.gain = nn.Parameter(torch.ones(8, 1, 1))
        self.head, self.norm = nn.Linear(8, 3), nn.LayerNorm((5, 8))
        self.attention, self.mix = nn.MultiheadAttention(8, 2), nn.Linear(8, 8)


def test_hidden_matrices_of_ordinary_networks(tmp_path):
    assert hidden_matrix_names(network()) == set(MATRICES)
    assert hidden_matrix_names(Vision()) == {
        "attention.in_proj_weight",
        "attention.out_proj.weight",
        "mix.weight",
    }
    (tmp_path / "text.txt").write_text("the cat and the dog; " * 20)
    text = rs.data.Text(str(tmp_path / "text.txt"), length=4).load()
    tied = rs.models.Transformer(width=8, layers=1, positions="learned").build(text)
    assert hidden_matrix_names(tied) == {
        n for n, p in tied.named_parameters() if p.dim() == 2 and "blocks" in n
    }
    recurrent = rs.models.CharLSTM(hidden=8).build(text)
    assert hidden_matrix_names(recurrent) == {n for n, _ in recurrent.named_parameters() if ".weight_" in n}


@pytest.mark.parametrize("tied", [False, True])
def test_hidden_matrices_of_transformers(tied):
    t = pytest.importorskip("transformers")
    both = {"vocab_size": 16, "tie_word_embeddings": tied, "bos_token_id": 0, "eos_token_id": 0}
    sizes = {"hidden_size": 16, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
    for model, within in (
        (t.LlamaForCausalLM(t.LlamaConfig(**sizes, **both)), ".layers."),
        (t.GPT2LMHeadModel(t.GPT2Config(n_embd=8, n_layer=1, n_head=2, **both)), ".h."),
    ):
        assert hidden_matrix_names(model) == {
            n for n, p in model.named_parameters() if p.dim() == 2 and within in n
        }


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"model": rs.models.Linear()}, "finds no hidden matrix"),
        ({"local.optimizer.matrices": "*.bias"}, r"'\*.bias', which matches no matrix"),
        ({"local.optimizer.matrices": []}, "is empty"),
        ({"local.layers": [O.Layers(min_axes=2, optimizer=O.SGD(0.1))]}, "finds no hidden matrix"),
    ],
)
def test_refusals(changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        digits(local=rs.Local(O.Muon(0.02), steps=1)).replaced(changes).run(None)
