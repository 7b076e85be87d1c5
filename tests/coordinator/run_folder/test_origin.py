"""A run continues only with the data and network that it began with, even if no file can describe them."""

import json
import shutil
import sys
import types

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._experiment.storage import manifest, provenance
from raysim._experiment.storage.result_matching import ManifestRecord
from tests.coordinator.run_folder.own_parts import X, Y, arrays, experiment, net
from tests.coordinator.run_folder.runs import edit, refused, without
from tests.support.experiments import same


@pytest.fixture(scope="module")
def begun(tmp_path_factory):
    """The folder of a run, for tests that do not change it: a refused resume changes nothing."""
    return experiment().run(tmp_path_factory.mktemp("begun") / "run").folder


@pytest.fixture
def folder(begun, tmp_path):
    """A copy of that folder."""
    return shutil.copytree(begun, tmp_path / "run")


def changed(array, at, value):
    array = array.clone()
    array[at] = value
    return array


@pytest.mark.parametrize(
    ("data", "which"),
    [
        (arrays(y=changed(Y, 7, 0), y_test=Y), "y_train"),
        (arrays(x=X * (1 + 1e-7), x_test=X), "x_train"),
        (arrays(x_test=X + 1), "x_test"),
        (arrays(y_test=changed(Y, 0, 2)), "y_test"),
        (arrays(x=X.flip(0), y=Y.flip(0), x_test=X, y_test=Y), "x_train"),
        (arrays(x=X[:50], y=Y[:50], x_test=X, y_test=Y), "x_train"),
    ],
)
def test_other_data_are_refused(begun, data, which):
    with refused(which):
        rs.resume(begun, experiment(data=data, rounds=5))


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        (
            {"local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), steps=2, batch_size=5)},
            "lr .*0.1.* 0.2",
        ),
        ({"factory": net(width=9)}, "weights.*8, 6.*9, 6"),
        ({"factory": net(bias=False)}, "weights"),
        ({"factory": lambda: nn.Sequential(nn.Linear(6, 3))}, "weights"),
        ({"factory": net(act=nn.Tanh)}, "network"),
        ({"factory": net(act=lambda: nn.LeakyReLU(0.2))}, "network"),
    ],
)
def test_another_experiment_or_network_is_refused(begun, changes, said):
    with refused(said):
        rs.resume(begun, experiment(**changes, rounds=5))


def test_the_same_data_in_other_types_are_the_same(folder):
    again = arrays(x=X.double().numpy(), y=Y.numpy().astype(np.int32))
    assert same(experiment(rounds=5).run(None), rs.resume(folder, experiment(data=again, rounds=5)))


# ---- one experiment continues, others do not -------------------------------------------------------------------------


def require_same(folder, begun, others, again, said):
    """Run an experiment and resume it: the others are refused, an equal one ends in the same bits."""
    begun.run(folder)
    for other in others:
        with refused(said):
            rs.resume(folder, other.replaced(rounds=5))
    longer = again.replaced(rounds=5)
    assert same(longer.run(None), rs.resume(folder, longer))


@pytest.mark.slow
def test_another_explicit_partition_is_refused(tmp_path):
    split = lambda *indices: experiment(partition=rs.partitions.Explicit([np.array(i) for i in indices]))
    first, last = range(20), range(20, 60)
    others = [split(range(30), range(30, 60)), split(range(29, -1, -1), range(30, 60))]
    require_same(tmp_path, split(first, last), others, split(first, last), "shares|x_train")


class Own(nn.Module):
    """A network whose activation is neither a parameter nor a layer."""

    def __init__(self, act):
        super().__init__()
        self.first, self.last, self.act = nn.Linear(6, 8), nn.Linear(8, 3), act

    def forward(self, x):
        return self.last(self.act(self.first(x)))


@pytest.mark.slow
def test_a_network_with_another_activation_is_refused(tmp_path):
    with_act = lambda act: experiment(lambda: Own(act))
    others = [with_act(act) for act in (torch.tanh, nn.functional.gelu, lambda x: torch.relu(x) * 1.01)]
    equal = with_act(nn.functional.relu)
    require_same(tmp_path, with_act(torch.relu), others, equal, "network")


@pytest.mark.slow
def test_a_network_with_another_dropout_is_refused(tmp_path):
    dropping = lambda p: experiment(net(act=lambda: nn.Dropout(p)))
    require_same(tmp_path, dropping(0.1), [dropping(0.5)], dropping(0.1), "network")


RULE = """
import dataclasses
import raysim as rs

SHARE = {share}

@dataclasses.dataclass(frozen=True)
class Mine(rs.rules.Averaging):
    def round(self, clients, server):
        return server.at(between(server.x_P, super().round(clients, server).x_P))

def between(before_P, after_P):
    return before_P + SHARE * {change}
"""


def own_rule(share=1.0, change="(after_P - before_P)"):
    """An experiment with a user's own rule, after an edit."""
    module = sys.modules["edited"] = types.ModuleType("edited")
    exec(RULE.format(share=share, change=change), vars(module))
    return experiment(rule=module.Mine())


@pytest.mark.slow
def test_an_own_rule_is_refused_after_an_edit_of_what_it_uses(tmp_path):
    others = [own_rule(share=0.5), own_rule(change="(before_P - after_P).neg().mul(0.9)")]
    begun, equal = own_rule(), own_rule(change="(after_P - before_P)")
    require_same(tmp_path, begun, others, equal, "code .*rule")


@pytest.mark.slow
def test_another_function_as_loss_is_refused(tmp_path):
    def with_loss(factor):
        return experiment(loss=lambda out, y: factor * nn.functional.cross_entropy(out, y, reduction="none"))

    require_same(tmp_path, with_loss(1.0), [with_loss(2.0)], with_loss(1.0), r"code .*loss\.function")


@pytest.mark.slow
def test_a_data_file_may_move_but_not_change(tmp_path):
    def written(folder, labels):
        (tmp_path / folder).mkdir(exist_ok=True)
        file, x, y = tmp_path / folder / "data.npz", X.numpy(), labels.numpy()
        np.savez(file, x_train=x, y_train=y, x_test=x, y_test=Y.numpy())
        return experiment(data=rs.data.Npz(path=str(file)), model=rs.models.Linear())

    here, other, moved = (written(*file) for file in (("here", Y), ("other", 2 - Y), ("there", Y)))
    require_same(tmp_path / "run", here, [other], moved, "y_train")
    with refused("y_train"):  # another file of that name
        rs.resume(tmp_path / "run", written("here", 2 - Y).replaced(rounds=6))


@pytest.mark.slow
def test_a_run_without_a_checkpoint_keeps_its_data_and_block(folder):
    shutil.rmtree(folder / "checkpoints")
    edit(folder / "run.json", lambda facts: facts | {"status": "running"})
    with refused("y_train"):
        rs.resume(folder, experiment(data=arrays(y=2 - Y)))
    with refused(r"execution\.block .*None.* 1"):
        rs.resume(folder, experiment(execution=rs.Execution(block=1)))
    assert same(experiment().run(None), rs.resume(folder, experiment()))


# ---- other machines --------------------------------------------------------------------------------------------------


def elsewhere(folder, **parts):
    """Change the run as if another machine had begun it, and had computed other last bits."""

    def changed(facts):
        for name, value in parts.items():
            before = facts["origin"][name]
            facts["origin"][name] = before | value if isinstance(value, dict) else value
        return manifest.add_format_and_digest(without("digest", "format")(facts))

    for file in folder.glob("checkpoints/*/manifest.json"):
        edit(file, changed)


FAR, OTHER = {"processor": "Mill"}, {"digest": "other"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("parts", "said"),
    [
        (
            {"machine": FAR, "weights": OTHER},
            r"processor Mill -> .*weights",
        ),
        ({"machine": {"torch": "2.9.1"}}, r"torch 2\.9\.1 -> .*RAYSIM_PORTABLE=1"),
        (
            {"machine": {"torch": "1.0"}, "network": "other"},
            r"torch 1\.0 -> ",
        ),  # it may name layers otherwise
    ],
)
def test_last_bits_of_another_machine_are_a_warning(folder, parts, said):
    elsewhere(folder, **parts)
    with pytest.warns(UserWarning, match=said):
        assert same(experiment(rounds=4).run(None), rs.resume(folder, experiment(rounds=4)))


def test_other_numbers_are_refused_on_any_machine(folder):
    manifest = json.loads(next(folder.glob("checkpoints/*/manifest.json")).read_text())
    number, total, squares = manifest["origin"]["weights"]["sums"]
    elsewhere(folder, machine=FAR, weights=OTHER | {"sums": [number, total + 1, squares]})
    with refused("weights"):
        rs.resume(folder, experiment(rounds=4))
    with refused("y_train"):  # labels are not rounded
        rs.resume(folder, experiment(data=arrays(y=2 - Y), rounds=4))


# ---- digests ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("shape", [(), (0,), (7,), (5, 0), (3, 4, 5)])
def test_any_array_has_a_digest(shape):
    one = provenance.fingerprint_arrays([np.zeros(shape, np.float32)])
    assert one == provenance.fingerprint_arrays([np.zeros(shape, np.float32)])
    assert one != provenance.fingerprint_arrays([np.ones((*shape, 1), np.float32)])


def test_a_digest_does_not_depend_on_the_memory_layout(monkeypatch):
    array = np.arange(60, dtype=np.float32).reshape(6, 10)
    whole = provenance.fingerprint_arrays([array])
    assert provenance.fingerprint_arrays([np.asfortranarray(array)])["digest"] == whole["digest"]
    monkeypatch.setattr(provenance, "PIECE", 64)
    assert provenance.fingerprint_arrays([array])["digest"] == whole["digest"]


def test_networks_with_unusual_parts_have_digests():
    class Own(nn.Module):
        def __init__(self):
            super().__init__()
            self.layer, self.width, self.words = nn.Linear(2, 2).to(torch.bfloat16), 3, ["x"]
            self.register_buffer("seen", torch.tensor(0))

    assert provenance.of_network(Own()) == provenance.of_network(Own())
    module = Own()
    first = provenance.fingerprint_weights(module)
    module.seen += 1
    assert provenance.fingerprint_weights(module) != first


def test_a_field_of_a_later_version_is_no_difference():
    sim = experiment()
    then = {k: v for k, v in provenance.experiment_to_plain_data(sim).items() if k != "downlink"}
    del then["local"]["shuffle"]
    assert ManifestRecord(then).differences(sim) == []


def test_computing_outputs_does_not_change_a_network():
    class Net(nn.Module):
        def __init__(self):
            super().__init__()
            self.norm = nn.BatchNorm1d(4)
            self.block = lambda x: self.norm(x)

        def forward(self, x):
            return self.block(x)

    net = Net()
    provenance.fingerprint_outputs(
        net, rs.data.Arrays(np.ones((4, 4)), [0, 1, 0, 1], np.ones((4, 4)), [0, 1, 0, 1]).load()
    )
    assert net.norm.num_batches_tracked == 0
