"""raysim's networks and those that people bring, on a GPU: in stacks and alone, in each precision."""

from importlib.util import find_spec

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._core import streams
from raysim._core.interfaces import Model
from raysim._experiment import config as spec
from tests.clients.neural_network.every_layer import LAYERS, in_bfloat16
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits, same
from tests.support.plain import Calling, Y, data
from tests.system.gpu.both import CPU, CUDA, agree, run
from tests.system.gpu.networks import (
    CLASSES,
    NETWORKS,
    NEXT,
    Anywhere,
    Text,
    experiment,
    odd,
)


class Packed(nn.Module):
    """The last state of sequences that end at their first negative number."""

    def __init__(self, kind):
        super().__init__()
        self.layer = kind(8, 5, batch_first=True)

    def forward(self, x):
        lengths = 1 + (x[:, 1:, 0] > 0).cumprod(1).sum(1)
        packed = nn.utils.rnn.pack_padded_sequence(x, lengths.cpu(), batch_first=True, enforce_sorted=False)
        state = self.layer(packed)[1]
        return (state if isinstance(state, torch.Tensor) else state[0])[-1]


@pytest.mark.parametrize(
    ("name", "form"),
    [
        *((name, "stacked") for name in NETWORKS),
        *((name, "loop") for name in ("LSTM tagger", "flattened in forward", "GPT with dropout")),
    ],
)
def test_networks_that_people_bring(name, form):
    """Without a warning: of cuDNN, of attention that is not deterministic, or of a loop in place of the stack."""
    agree(experiment(*NETWORKS[name], "auto" if form == "stacked" else form), form)


M = rs.models
IMAGES = data(streams.normal(streams.key(2), 16, 3, 8, 8), Y[:16])
BUILT_IN = {
    "ByClient": (M.ByClient([M.MLP(), M.Linear()]), data()),
    "CNN": (M.CNN(channels=(4, 8), hidden=16, norm="batch"), IMAGES),
    "CharGRU": (M.CharGRU(hidden=8), NEXT),
    "CharLSTM": (M.CharLSTM(hidden=8), NEXT),
    "Custom": (M.Custom(lambda: nn.Linear(6, 3)), data()),
    "Decoder": (M.Decoder(), NEXT),
    "DeepReLU": (M.DeepReLU(), data()),
    "DenseNet": (M.DenseNet(growth=4, blocks=(1, 1), groups=2), IMAGES),
    "FedCNN": (M.FedCNN(), IMAGES),
    "Linear": (M.Linear(), data()),
    "LoRA": (spec.examples(M.LoRA)[1], IMAGES),
    "MLP": (M.MLP(), data()),
    "ResNet": (M.ResNet(depth=8, groups=8), IMAGES),
    "Transformer": (M.Transformer(), NEXT),
    "TwoLayer": (M.TwoLayer(), data()),
    "Widths": (M.Widths(M.MLP(), rates=(1, 0.5)), data()),
}
CHAINS = {"ByClient", "DeepReLU", "Linear", "MLP", "TwoLayer", "Widths"}
"""Each is an nn.Sequential of linear layers and activations alone."""


@pytest.mark.parametrize(
    "name", [name for name in spec.classes(Model) if name != "DenseNet121"]
)  # a larger DenseNet
def test_built_in_networks(name, tmp_path):
    path = tmp_path / "rows.csv"
    if name == "Tabular":
        rows = "".join(f"{i / 7},{'abc'[i % 3]},{'ny'[i % 2]}\n" for i in range(40))
        path.write_text(f"size,kind,bought\n{rows}")
        model, arrays = M.Tabular(), rs.data.Table(str(path), y="bought", encode="integers")
    elif name == "TextEncoder":
        from tests.system.text_classifiers import reviews, write_encoder

        reviews(user=None).to_csv(path, index=False)
        tokenizer = rs.data.tokenizers.Pretrained(folder=write_encoder(tmp_path / "encoder"))
        model = M.TextEncoder()
        arrays = rs.data.Table(str(path), y="label", text="text", tokenizer=tokenizer, length=16)
    else:
        model, arrays = BUILT_IN[name]
    local = rs.Local(rs.optimizers.SGD(lr=0.01), steps=1, batch_size=4)
    fields = {"partition": rs.partitions.IID(2), "cohort": None, "rounds": 1, "execution": rs.Execution()}
    form = "inplace" if name in CHAINS else "stacked"
    stack = rs.Placement(device="cuda", gpu_backend="stacked")  # also for wide networks
    agree(digits(model=model, data=arrays, local=local, **fields), form, 1e-3, stack)


@pytest.mark.parametrize("name", LAYERS)
def test_layers_in_bfloat16(name):
    in_bfloat16(name, ["stacked", "loop"] if name in ("LSTM", "GRU", "BatchNorm2d") else ["stacked"], CUDA)


@pytest.mark.parametrize(("form", "kind"), in_turn(["stacked", "loop"], [nn.LSTM, nn.GRU, nn.RNN]))
def test_recurrent_layers_compute_in_the_precision_asked_for(kind, form):
    seen = set()

    def pick(out):
        seen.update([out[0].dtype] * (out[0].is_cuda and torch.is_autocast_enabled("cuda")))
        return out[0]

    run(experiment(lambda: Text(kind(8, 5, batch_first=True), 5, pick), NEXT, form, precision="bfloat16"))
    assert seen == {torch.bfloat16}


@pytest.mark.parametrize(("form", "kind"), in_turn(["auto", "fastest"], [nn.LSTM, nn.GRU]))
@pytest.mark.filterwarnings("ignore:.*clients train in a loop")
def test_packed_sequences_train_client_by_client(kind, form):
    sim = experiment(lambda: Text(Packed(kind), 5, outputs=3), CLASSES, form)
    agree(sim, "loop")
    assert "clients train in a loop" in run(sim)[2][0]


@pytest.mark.parametrize(("form", "kind"), in_turn(["stacked", "loop"], [nn.LSTM, nn.GRU, nn.RNN]))
def test_gradients_in_evaluation_mode(kind, form):
    """GradAlign takes full gradients, without dropout."""
    build = lambda: Text(kind(8, 5, num_layers=2, dropout=0.5, batch_first=True), 5, lambda out: out[0])
    agree(experiment(build, NEXT, form).replaced(rule=rs.rules.GradAlign(beta=0.1)), form)


@pytest.mark.skipif(
    bool(find_spec("triton")), reason="the rehearsal has no Triton, and compiling takes minutes"
)
def test_compiled_needs_triton():
    with pytest.warns(UserWarning, match="triton is not installed"):
        agree(digits(execution=rs.Execution(form="compiled"), rounds=1), "stacked")


def test_the_fastest_form_is_timed_on_the_gpu():
    agree(experiment(*NETWORKS["GRU classifier"], "fastest"))


def test_a_run_names_the_form_that_the_device_can_compute(tmp_path):
    with pytest.warns(UserWarning, match="nearest_exact"):
        result, ready, _ = run(experiment(odd, data()), folder=tmp_path / "run")
    assert ready.form == "loop"
    assert '"form": "loop"' in (result.folder / "run.json").read_text()


@pytest.mark.filterwarnings("ignore:.*clients train in a loop")
def test_a_sweep_of_a_network_that_the_device_cannot_stack():
    over = {"local.optimizer.lr": [0.05, 0.2]}
    there, here = (
        rs.tuning.sweep(experiment(odd, data()).replaced(placement=place), over, folder=None).table()
        for place in (CUDA, CPU)
    )
    np.testing.assert_allclose(there["loss"], here["loss"], 1e-4)


@pytest.mark.parametrize("form", ["stacked", "loop"])
def test_deterministic_algorithms_are_demanded_where_torch_has_them(form):
    """An operation without one makes torch warn, and the run goes on."""
    pooled = lambda: nn.Sequential(
        nn.Conv2d(3, 2, 3), nn.AdaptiveAvgPool2d(4), nn.Flatten(), nn.Linear(32, 3)
    )
    with pytest.warns(UserWarning, match="does not have a deterministic implementation"):
        agree(experiment(pooled, IMAGES, form), form)
    agree(experiment(pooled, IMAGES, form, deterministic=False), form)
    attending = experiment(*NETWORKS["GPT with a mask"], form)
    assert same(run(attending)[0], run(attending)[0])
    assert torch.get_deterministic_debug_mode() == 0


@pytest.mark.parametrize("form", ["stacked", "loop"])
def test_networks_that_name_no_device(form):
    agree(experiment(Anywhere, data(), form), form)


def test_a_loss_that_names_no_device():
    loss = lambda out, y: -(torch.eye(3)[y] * out.log_softmax(1)).sum(1)
    agree(experiment(lambda: nn.Linear(6, 3), data()).replaced(loss=loss), "stacked")


def test_a_network_that_names_the_gpu():
    build = lambda: Calling(lambda layers, x: layers[0](x.cuda()), nn.Linear(6, 3))
    agree(experiment(build, data()), "stacked")
