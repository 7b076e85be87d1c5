"""A folder of adapters gives the trained outputs when peft loads it onto a freshly built base."""

import copy
import json
import shutil
import warnings

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import raysim as rs
from raysim.models import LoRA

hf = pytest.importorskip("transformers")
with warnings.catch_warnings():
    warnings.simplefilter("ignore")  # from its imports
    peft = pytest.importorskip("peft")

RNG = np.random.default_rng(0)
TOKENS, LABELS = RNG.integers(1, 30, (12, 6)), np.arange(12) % 3
VECTORS, IMAGES = (RNG.normal(size=(12, *shape)).astype("float32") for shape in ((4,), (2, 4, 4)))
BERT = {"hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 8}


@pytest.fixture(autouse=True)
def seeded():
    torch.manual_seed(0)


@pytest.fixture(scope="module")
def checkpoints(tmp_path_factory):
    folder = tmp_path_factory.mktemp("checkpoints")
    torch.manual_seed(0)
    bert = hf.BertConfig(vocab_size=30, initializer_range=0.3, **BERT)
    hf.BertForMaskedLM(bert).save_pretrained(folder / "masked")  # it has no pooler
    hf.BertForSequenceClassification(bert).save_pretrained(folder / "two classes")
    gpt2 = hf.GPT2Config(vocab_size=30, n_positions=8, n_embd=8, n_layer=1, n_head=2, initializer_range=0.3)
    hf.GPT2LMHeadModel(gpt2).save_pretrained(folder / "gpt2")
    return folder


def trained(model, x=VECTORS, y=LABELS, folder=None, **fields):
    local = rs.Local(rs.optimizers.Adam(lr=0.05), steps=3, batch_size=4)
    fields = {"data": (x, y, x, y), "execution": rs.Execution(form="loop")} | fields
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return rs.Simulation(
            partition=rs.partitions.IID(2), model=model, local=local, rounds=1, **fields
        ).run(folder)


@torch.no_grad()
def assert_loads(result, folder, base, x=VECTORS, close=1e-4):
    """Save, load onto ``base()`` under another seed, and return the names of the tensors beside the adapters."""
    result.save(folder)
    torch.manual_seed(1)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        loaded = peft.PeftModel.from_pretrained(base(), str(folder))
    got, wanted = (
        getattr(out, "logits", out) for out in (net(torch.as_tensor(x)) for net in (loaded, result.model()))
    )
    torch.testing.assert_close(got, wanted, rtol=close, atol=close)
    names = load_file(folder / "adapter_model.safetensors")
    return {name.removeprefix("base_model.model.") for name in names if "lora_" not in name}


def classifier(folder, **fields):
    return lambda: hf.AutoModelForSequenceClassification.from_pretrained(folder, num_labels=3, **fields)


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields", [{}, {"targets": ["*.query"], "trained": ["classifier.*"], "dropout": 0.2}]
)
def test_a_head_and_a_pooler_that_the_checkpoint_lacks(checkpoints, tmp_path, fields):
    base = classifier(checkpoints / "masked")
    saved = assert_loads(trained(LoRA(base(), rank=2, **fields), TOKENS), tmp_path / "a", base, TOKENS)
    assert {name.split(".")[1 if name.startswith("bert") else 0] for name in saved} == {
        "pooler",
        "classifier",
    }
    config = json.loads((tmp_path / "a/adapter_config.json").read_text())
    assert config["modules_to_save"] == (["bert.pooler.dense", "classifier"] if fields else None)


def test_a_new_head_is_trained_and_other_new_layers_are_named(checkpoints):
    data = rs.data.Arrays(TOKENS, LABELS, TOKENS, LABELS).load()
    net = classifier(checkpoints / "masked")()
    built = LoRA(net, targets=["*.query"]).build(data)
    layers = {name.rpartition(".")[0] for name, p in built.named_parameters() if p.requires_grad}
    assert layers == {"bert.encoder.layer.0.attention.self.query", "bert.pooler.dense", "classifier"}
    net.resize_token_embeddings(32, mean_resizing=False)
    with pytest.warns(UserWarning, match=r"'bert.embeddings.word_embeddings.\*'.*LoRA.trained"):
        LoRA(net, targets=["*.query"]).build(data)
    LoRA(net, targets=["*.query"], trained=["*.word_embeddings.*"]).build(data)


@pytest.mark.slow
def test_a_head_of_another_size_in_bfloat16(checkpoints, tmp_path):
    base = lambda: classifier(checkpoints / "two classes", ignore_mismatched_sizes=True)().bfloat16()
    result = trained(LoRA(base, rank=2, targets=["*.query"]), TOKENS)
    assert assert_loads(result, tmp_path / "a", base, TOKENS, 0.02) == {
        "classifier.weight",
        "classifier.bias",
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tokens", "names", "more"),
    [(30, [], 0), (34, [], 1), (30, ["lm_head.weight"], 1), (30, ["*.c_attn.bias"], 1)],
)
def test_tied_and_resized_embeddings(checkpoints, tmp_path, tokens, names, more):
    def base():
        net = hf.AutoModelForCausalLM.from_pretrained(checkpoints / "gpt2")
        net.resize_token_embeddings(tokens, mean_resizing=False)
        return net

    result = trained(LoRA(base(), rank=2, trained=names), TOKENS, np.roll(TOKENS, -1, 1))
    assert len(assert_loads(result, tmp_path / "a", base, TOKENS)) == more


class Encoder(nn.Module):
    """A pretrained encoder under a head of the user's."""

    def __init__(self, folder):
        super().__init__()
        self.bert = hf.BertModel.from_pretrained(folder)
        self.head = nn.Sequential(nn.Linear(8, 5), nn.Tanh(), nn.Linear(5, 3))

    def forward(self, x):
        return self.head(self.bert(x).last_hidden_state.mean(1))


@pytest.mark.slow
def test_layers_around_a_pretrained_part(checkpoints, tmp_path):
    base = lambda: Encoder(checkpoints / "two classes")
    saved = assert_loads(
        trained(LoRA(base(), rank=2, targets=["*.query"]), TOKENS), tmp_path / "a", base, TOKENS
    )
    assert saved == {"head.0.weight", "head.0.bias", "head.2.weight", "head.2.bias"}


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"task_type": "SEQ_CLS"}, None])
def test_adapters_of_peft_with_new_layers(checkpoints, tmp_path, more):
    base = classifier(checkpoints / "masked")
    config, net = peft.LoraConfig(r=2, target_modules=["query"], **more or {}), base()
    if more is None:
        net.add_adapter(config)
    else:
        net = peft.get_peft_model(net, config)
    assert_loads(trained(net, TOKENS), tmp_path / "a", base, TOKENS)


@pytest.mark.slow
def test_a_checkpoint_that_is_gone(checkpoints, tmp_path):
    shutil.copytree(checkpoints / "masked", tmp_path / "gone")
    result = trained(LoRA(classifier(tmp_path / "gone"), rank=2, targets=["*.query"]), TOKENS)
    shutil.rmtree(tmp_path / "gone")
    with pytest.warns(UserWarning, match="gone' cannot be read"):
        assert_loads(result, tmp_path / "a", classifier(checkpoints / "masked"), TOKENS)


def with_new_head():
    """Return a function that gives fixed convolutions and statistics under two random layers."""
    body = nn.Sequential(nn.Conv2d(2, 8, 3, padding=2, dilation=2), nn.BatchNorm2d(8), nn.Conv2d(8, 8, 4))
    for t in (*body.parameters(), body[1].running_mean):
        nn.init.normal_(t, std=0.3)
    return lambda: nn.Sequential(copy.deepcopy(body), nn.Flatten(), nn.Linear(8, 8), nn.Linear(8, 3))


@pytest.mark.slow
@pytest.mark.parametrize("given", ["function", "seeded function", "network"])
def test_new_layers_of_a_plain_network(tmp_path, given):
    base = with_new_head()
    ways = {"function": base, "seeded function": lambda: torch.manual_seed(5) and base(), "network": base()}
    model = LoRA(ways[given], rank=2, targets=["0.*"], trained=["0.1.bias"])
    saved = assert_loads(trained(model, IMAGES), tmp_path / "a", base, IMAGES)
    assert saved == {"0.1.bias", "2.weight", "2.bias", "3.weight", "3.bias"}


@pytest.mark.slow
def test_running_statistics_that_moved_under_adapters_of_peft(tmp_path):
    base = with_new_head()
    adapted = lambda: peft.get_peft_model(base(), peft.LoraConfig(r=2, target_modules=["0.2"]))
    assert "0.1.running_var" in assert_loads(trained(adapted, IMAGES), tmp_path / "a", base, IMAGES)


def test_a_random_base_given_by_name_is_saved_whole(tmp_path):
    mlp = rs.models.MLP(hidden=(5,))
    data = rs.data.Arrays(VECTORS, LABELS, VECTORS, LABELS).load()
    assert_loads(trained(LoRA(mlp, rank=2)), tmp_path / "a", lambda: mlp.build(data))


def reused():
    layer = nn.Linear(4, 4)
    return nn.Sequential(layer, nn.Tanh(), layer, nn.Linear(4, 3))


def encoder():
    layer = nn.TransformerEncoderLayer(2, 2, 4, dropout=0.0, batch_first=True)
    return nn.Sequential(nn.Unflatten(1, (2, 2)), layer, nn.Flatten(), nn.Linear(4, 3))


@pytest.mark.slow
@pytest.mark.parametrize("base", [reused, encoder])
def test_layers_that_would_skip_the_adapters_of_peft(tmp_path, base):
    assert_loads(trained(LoRA(base, rank=2)), tmp_path / "a", base)


def test_a_stored_run_without_its_data(tmp_path):
    net = nn.Sequential(nn.Linear(4, 3))
    result = trained(LoRA(net, rank=2), folder=tmp_path / "run")
    stored = rs.Result.read(tmp_path / "run", network=result.simulation.initial_model())
    assert_loads(stored, tmp_path / "a", lambda: net)


class Projected(nn.Sequential):
    """A random buffer that no file can restore."""

    def __init__(self):
        super().__init__(nn.Linear(4, 3))
        self.register_buffer("mix", torch.randn(4, 4), persistent=False)

    def forward(self, x):
        return super().forward(x @ self.mix)


@pytest.mark.parametrize(
    ("base", "said"), [(Projected, "different outputs"), (nn.Linear(4, 3), "single layer")]
)
def test_a_refused_folder_leaves_nothing(tmp_path, base, said):
    with pytest.raises(rs.ConfigError, match=said):
        trained(LoRA(base, rank=2)).save(tmp_path / "new/a")
    assert not list(tmp_path.iterdir())


def test_names_of_folders(tmp_path):
    result = trained(LoRA(nn.Sequential(nn.Linear(4, 3)), rank=2))
    (tmp_path / "empty").mkdir()
    for name in ("net-1.5b/", "lr0.1", "v1.2/run.best", "net.onnx/", "net.pt/", "empty", "a b/é"):
        result.save(f"{tmp_path}/{name}")
        assert (tmp_path / name / "adapter_config.json").exists()
    before = sorted(tmp_path.rglob("*"))
    for name, said in (
        ("lr0.1", "exists"),
        ("a.pth", "slash"),
        ("a.safetensor", "slash"),
        ("net.onnx", "folder"),
    ):
        with pytest.raises(rs.ConfigError, match=said):
            result.save(tmp_path / name)
    with pytest.raises(rs.ConfigError, match="upload"):
        result.save("memory://bucket/a")
    assert sorted(tmp_path.rglob("*")) == before
    result.save(tmp_path / "a.safetensors")
