"""LoRA: adapters equal low-rank changes of the weights, and those of peft."""

import copy
import warnings

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.neural_network import torch_generator
from tests.models import lora_cost
from tests.support.experiments import same
from tests.support.plain import CLIENTS, X, Y, data, sim

TEXT = torch.randint(0, 256, (60, 9), generator=torch.Generator().manual_seed(4))
STEP = 0.5


@pytest.fixture(autouse=True)
def initialisation():
    with torch_generator.seeded(torch.tensor(3)):
        yield


def layers():
    return nn.Sequential(
        nn.Conv2d(1, 4, 3, stride=2, padding=1), nn.BatchNorm2d(4), nn.Flatten(), nn.Linear(16, 3)
    )


IMAGES = data(torch.randn(60, 1, 4, 4, generator=torch.Generator().manual_seed(1)))


def adapted(build=layers, arrays=IMAGES, **fields):
    """Return a network with random adapters."""
    net = rs.models.LoRA(rs.models.Custom(build), **({"rank": 2, "alpha": 4.0} | fields)).build(arrays.load())
    for name, p in net.named_parameters():
        if name.endswith("lora_B"):
            nn.init.normal_(p)
    return net


def test_adapters_equal_low_rank_changes_of_the_weights():
    net, x = adapted(), torch.from_numpy(IMAGES.load().x_train[:5])
    trained = {name: tuple(p.shape) for name, p in net.named_parameters() if p.requires_grad}
    assert trained == {"0.lora_A": (2, 1, 3, 3), "0.lora_B": (4, 2), "3.lora_A": (2, 16), "3.lora_B": (3, 2)}
    plain = layers().eval()
    plain.load_state_dict(net.state_dict(), strict=False)
    with torch.no_grad():
        for at in (0, 3):
            change = torch.einsum("or,r...->o...", net[at].lora_B, net[at].lora_A)
            plain[at].weight += 4.0 / 2 * change
    torch.testing.assert_close(net(x), plain(x), rtol=1e-4, atol=1e-5)
    merged = rs.models.LoRA.merged(net)
    assert list(merged.state_dict()) == list(plain.state_dict())
    torch.testing.assert_close(merged(x), plain(x), rtol=1e-4, atol=1e-5)


def test_the_base_is_frozen_and_a_new_head_can_be_trained():
    base = layers()
    before = copy.deepcopy(base.state_dict())
    model = rs.models.LoRA(rs.models.Custom(lambda: base), rank=2, targets=("0",), trained=("3.*",))
    result = sim(layers, IMAGES).replaced(model=model).run(None)
    assert list(result.weights()) == ["0.lora_A", "0.lora_B", "3.weight", "3.bias"]
    assert result.metrics["loss"].iloc[-1] < result.metrics["loss"].iloc[0]
    end = result.model()
    for name in ("0.weight", "1.weight", "1.running_mean"):
        assert torch.equal(end.state_dict()[name], before[name])
    assert all(torch.equal(t, before[name]) for name, t in base.state_dict().items())


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"targets": ("*.query",)}, r"LoRA\.targets .*'\*\.query'.* 0, 3"),
        ({"trained": ("head.*",)}, r"LoRA\.trained .*'head\.\*'"),
    ],
)
def test_patterns_without_a_match(fields, message):
    with pytest.raises(rs.ConfigError, match=message):
        adapted(**fields)


def test_torchs_attention_gets_adapters():
    attention = lambda: nn.TransformerEncoderLayer(8, 2, 16, batch_first=True)
    net = adapted(attention, data())
    assert {"self_attn.lora_A", "self_attn.out_proj.lora_A"} <= net.state_dict().keys()
    net.eval()
    x = torch.randn(2, 3, 8)
    with torch.no_grad():  # allows torch's fused path
        out = net(x)
    torch.testing.assert_close(out, rs.models.LoRA.merged(net).train().requires_grad_(True).eval()(x))
    assert (out - attention().eval()(x)).abs().max() > 0.1


def attending():
    layer = nn.TransformerEncoderLayer(2, 1, 4, 0.0, batch_first=True)
    return nn.Sequential(nn.Unflatten(1, (3, 2)), layer, nn.Flatten(), nn.Linear(6, 3))


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
@pytest.mark.parametrize(
    ("target", "weight"), [("1.self_attn", "in_proj_weight"), ("*.out_proj", "out_proj.weight")]
)
def test_a_step_in_attention_follows_the_gradient_of_its_weight(form, target, weight):
    base = attending()
    one_step = {"model": rs.models.LoRA(base, rank=2, alpha=2, targets=[target]), "local.steps": 1}
    result = sim(attending, form=form, rounds=1).replaced(one_step).run(None)
    before, after = result.weights().values()
    gradient = torch.autograd.grad(F.cross_entropy(base(X), Y), base[1].self_attn.get_parameter(weight))[0]
    torch.testing.assert_close(after, -0.3 * gradient @ before.T)


def with_new_head():
    torch.manual_seed(0)
    net = nn.Sequential(*attending()[:3], nn.Linear(6, 30), nn.Linear(30, 3))
    nn.init.normal_(net[3].weight)
    return net


def test_a_new_head_is_trained_unasked():
    result = sim(attending).replaced(model=rs.models.LoRA(with_new_head(), targets=["3"])).run(None)
    assert list(result.weights()) == ["3.lora_A", "3.lora_B", "4.weight", "4.bias"]


@pytest.mark.slow
def test_a_stored_run_without_attention_and_head_opens(tmp_path, monkeypatch):
    model = rs.models.LoRA(rs.models.Custom(with_new_head), targets=["1.*", "3"])
    with monkeypatch.context() as earlier:
        earlier.setattr("raysim.models.lora.new_head_names", lambda *_: [])
        earlier.setattr(
            "raysim.models.lora._can_adapt", lambda _, name: name in ("1.linear1", "1.linear2", "3")
        )
        result = sim(attending).replaced(model=model).run(tmp_path)
    assert torch.equal(rs.Result.read(tmp_path, result.simulation).model()(X), result.model()(X))


class Half(nn.Linear):
    def forward(self, x):
        return super().forward(x) / 2


class Chain(nn.Module):
    """Layers with a normalised weight, a call by keyword, and another computation than W x."""

    def __init__(self):
        super().__init__()
        self.first = nn.utils.parametrizations.weight_norm(nn.Linear(6, 5))
        self.second, self.third = nn.Linear(5, 4), Half(4, 3)

    def forward(self, x):
        return self.third(self.second(input=self.first(x)).tanh())


def test_only_plain_linear_layers_get_adapters():
    net, x = adapted(Chain, data()), torch.randn(5, 6)
    trained = [name for name, p in net.named_parameters() if p.requires_grad]
    assert trained == ["second.lora_A", "second.lora_B"]
    torch.testing.assert_close(rs.models.LoRA.merged(net)(x), net(x), rtol=1e-4, atol=1e-5)


def test_a_network_with_adapters_is_refused():
    with pytest.raises(rs.ConfigError, match="model=Custom"):
        adapted(lambda: adapted())


@pytest.mark.slow
def test_tied_weights_can_be_trained_under_any_name():
    names = ("transformer.wte.weight", "lm_head.weight")
    first, second = (
        federated(rs.models.LoRA(rs.models.Custom(quiet), rank=2, trained=(name,))).run(None)
        for name in names
    )
    assert names[0] in first.weights()
    assert same(first, second)


def with_peft():
    """Return a GPT-2 with adapters of peft."""
    torch.manual_seed(3)
    base = quiet()  # imports transformers first
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # from its imports
        from peft import LoraConfig, get_peft_model

    config = LoraConfig(r=2, lora_alpha=4, target_modules=["c_attn"], fan_in_fan_out=True, lora_dropout=0.0)
    return get_peft_model(base, config)


def quiet():
    return lora_cost.gpt2(width=16, resid_pdrop=0.0, embd_pdrop=0.0, attn_pdrop=0.0)


def by_hand(build, rounds=2):
    """Federated averaging of trainable parameters, in plain torch."""
    x, y, net, losses = TEXT[:, :-1], TEXT[:, 1:], build(), []
    loss_of = lambda net, at: F.cross_entropy(net(input_ids=x[at]).logits.flatten(0, 1), y[at].flatten())
    start = {name: p.detach().clone() for name, p in net.named_parameters() if p.requires_grad}
    everyone = list(range(len(x)))
    for _ in range(rounds):
        losses.append(loss_of(net, everyone).item())
        ends = []
        for client in map(list, CLIENTS):
            own = build()
            own.load_state_dict(start, strict=False)
            optimizer = torch.optim.SGD([p for p in own.parameters() if p.requires_grad], lr=STEP)
            for _ in range(2):
                optimizer.zero_grad()
                loss_of(own, client).backward()
                optimizer.step()
            ends.append({name: p.detach() for name, p in own.named_parameters() if p.requires_grad})
        start = {name: torch.stack([end[name] for end in ends]).mean(0) for name in start}
        net.load_state_dict(start, strict=False)
    return [*losses, loss_of(net, everyone).item()], start


def federated(model, form="auto"):
    arrays = rs.data.Arrays(TEXT[:, :-1], TEXT[:, 1:], TEXT[:, :-1], TEXT[:, 1:], classes=256)
    local = rs.Local(rs.optimizers.SGD(lr=STEP), steps=2, batch_size=None)
    return sim(None, arrays, form=form, rounds=2).replaced(model=model, local=local)


@pytest.mark.slow
def test_a_peft_model_trains_as_in_plain_torch_and_sends_only_adapters():
    losses, adapters = by_hand(with_peft)
    results = [federated(rs.models.Custom(with_peft), form).run(None) for form in ("auto", "loop")]
    for result in results:
        np.testing.assert_allclose(result.metrics["loss"], losses, rtol=1e-5)
        weights = result.weights()
        assert list(weights) == list(adapters)
        for name, expected in adapters.items():
            torch.testing.assert_close(weights[name], expected, rtol=1e-3, atol=1e-6)
        numbers = sum(p.numel() for p in adapters.values())
        assert result.metrics["bits_up"].iloc[-1] == 2 * 4 * 32 * numbers


def test_adapters_equal_those_of_peft():
    base = with_peft()
    state = {name.replace("base_model.model.", ""): t for name, t in base.state_dict().items()}

    def build():
        net = quiet()
        net.load_state_dict({n.replace(".base_layer", ""): t for n, t in state.items() if "lora" not in n})
        return net

    model = rs.models.LoRA(rs.models.Custom(build), rank=2, alpha=4.0, targets=("*.c_attn",))
    ours, x = model.build(data().load()), TEXT[:5]
    with torch.no_grad():
        for name, layer in base.base_model.model.named_modules():
            if name.endswith("c_attn"):
                nn.init.normal_(layer.lora_B.default.weight)
                mine = ours.get_submodule(name)
                mine.lora_A.copy_(layer.lora_A.default.weight)
                mine.lora_B.copy_(layer.lora_B.default.weight)
        base.eval(), ours.eval()
        torch.testing.assert_close(ours(x).logits, base(x).logits)
        torch.testing.assert_close(
            rs.models.LoRA.merged(ours)(x).logits, base(x).logits, rtol=1e-4, atol=1e-5
        )


@pytest.mark.slow
def test_a_base_in_half_precision():
    half = lambda: rs.models.LoRA(rs.models.Custom(lambda: quiet().bfloat16()), rank=2, targets=("*.c_attn",))
    run = federated(half()).run(None)
    assert run.x_P.dtype == torch.float32
    assert run.model().transformer.wte.weight.dtype == torch.bfloat16
    assert run.metrics["loss"].iloc[-1] < run.metrics["loss"].iloc[0]
    with pytest.warns(UserWarning, match="bfloat16.*plain copies"):
        federated(rs.models.Custom(lambda: quiet().bfloat16())).replaced(rounds=1).run(None)


@pytest.mark.slow
def test_memory_of_many_clients():
    found, least = lora_cost.memory()
    assert least <= found <= 1.1 * least


@pytest.mark.slow
def test_a_stack_with_adapters_needs_few_of_a_loops_matrix_products():
    """They are counted, since the ratio of times depends on the machine and its load."""

    def products(step):
        with torch.autograd.profiler.profile() as profile:
            step()
        return sum(event.name in ("aten::mm", "aten::bmm") for event in profile.function_events)

    loop, stacked = map(products, lora_cost.steps(clients=16))
    assert loop > 5 * stacked > 0
