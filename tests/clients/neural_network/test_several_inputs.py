"""Networks with several inputs by keyword train as in plain torch."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.neural_network.pack_multiple_inputs import pack, unpack
from raysim._core.interfaces import Data, Dataset, Input
from raysim._core.losses import CrossEntropy
from tests.support.experiments import same
from tests.support.plain import CLIENTS, STEP, Y, made, sim

RNG = np.random.Generator(np.random.PCG64(0))
TABLE = {
    "numbers": RNG.standard_normal((60, 4)).astype(np.float32),
    "categories": RNG.integers(0, 7, (60, 2)),
    "known": RNG.integers(0, 2, (60, 2)).astype(bool),
}


class Tabular(nn.Module):
    """Embeddings of some columns, next to the numbers of others; unknown categories count as zero."""

    def __init__(self, categories=7):
        super().__init__()
        self.embedding, self.out = nn.Embedding(categories, 3), nn.Linear(10, 3)

    def forward(self, categories, numbers, known):
        assert known.dtype == torch.bool
        embedded = self.embedding(categories) * known.unsqueeze(-1)
        return self.out(torch.cat([numbers, embedded.flatten(1)], 1))


def arrays(x=TABLE, y=Y):
    return rs.data.Arrays(x, y, x, y)


def by_hand(build, x, y, rounds=3):
    """Average plain torch networks over rounds, calling them with keywords."""
    x, net, losses = {name: torch.as_tensor(a) for name, a in x.items()}, made(build)(), []
    for _ in range(rounds):
        losses.append(F.cross_entropy(net(**x), y).item())
        models = []
        for client in map(list, CLIENTS):
            own = made(build)()
            own.load_state_dict(net.state_dict())
            optimizer = torch.optim.SGD(own.parameters(), lr=STEP)
            for _ in range(2):
                optimizer.zero_grad()
                F.cross_entropy(own(**{n: a[client] for n, a in x.items()}), y[client]).backward()
                optimizer.step()
            models.append(own.state_dict())
        net.load_state_dict({name: torch.stack([m[name] for m in models]).mean(0) for name in models[0]})
    return [*losses, F.cross_entropy(net(**x), y).item()]


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
def test_a_table_of_numbers_and_categories_trains_as_in_torch(form):
    result = sim(Tabular, arrays(), form=form).run(None)
    np.testing.assert_allclose(result.metrics["loss"], by_hand(Tabular, TABLE, Y), rtol=1e-5)


def test_unpacking_restores_the_inputs():
    for given in (
        TABLE,
        {name: TABLE[name] for name in ("categories", "known")},
        {"age": RNG.integers(0, 9, 60)},
    ):
        x, inputs = pack(given)
        assert x.dtype == (np.float32 if "numbers" in given else np.int64)
        found = unpack(torch.from_numpy(x), inputs)
        assert all(np.array_equal(found[name].numpy(), array) for name, array in given.items())


class Activated(Tabular):
    """It returns a dictionary, and no parameter or layer shows its activation."""

    def __init__(self, act):
        super().__init__()
        self.act = act

    def forward(self, **inputs):
        return {"logits": self.act(super().forward(**inputs))}


@pytest.mark.slow
def test_resuming_with_another_network_is_refused(tmp_path):
    of = lambda act, rounds: sim(lambda: Activated(act), arrays(), rounds=rounds)
    of(torch.tanh, 2).run(tmp_path / "run")
    with pytest.raises(rs.ConfigError, match="began with another network"):
        rs.resume(tmp_path / "run", of(torch.sin, 4))
    assert same(rs.resume(tmp_path / "run", of(torch.tanh, 4)), of(torch.tanh, 4).run(None))


@dataclass(frozen=True)
class Own(Data):
    """A user's data set. Paper: none."""

    width: int = 8

    def load(self):
        x, inputs = pack(TABLE)
        y = Y.numpy()
        inputs = (*inputs[:2], Input("known", (self.width - 6,), "bool"))
        return Dataset(x, y, x, y, loss=CrossEntropy(), outputs=3, inputs=inputs)


@pytest.mark.slow
def test_a_users_data_class_may_have_several_inputs():
    a, b = (sim(Tabular, data).run(None) for data in (Own(), arrays()))
    assert same(a, b)
    with pytest.raises(rs.ConfigError, match=r"Own: x_train .*8 columns.*inputs.* 9"):
        sim(Tabular, Own(width=9)).run(None)


@pytest.mark.parametrize(
    ("says", "build", "x"),
    [
        (r"categories from 0 to 6: an nn\.Embedding.*needs 7 rows", lambda: Tabular(5), TABLE),
        (r"forward\(self, numbers, categories, known\)", lambda: nn.Linear(8, 3), TABLE),
        ("must name its inputs", Tabular, {0: TABLE["numbers"]}),
        (
            r"x_train\['known'\] must hold floats or integers",
            Tabular,
            TABLE | {"known": np.full((60, 2), "a")},
        ),
        (
            "one row for each of the 59 examples of numbers",
            Tabular,
            TABLE | {"numbers": TABLE["numbers"][1:]},
        ),
    ],
)
def test_inputs_that_do_not_fit_are_refused_by_name(says, build, x):
    with pytest.raises(rs.ConfigError, match=says):
        sim(build, arrays(x)).run(None)


def test_inputs_that_differ_or_that_a_model_cannot_take_are_refused():
    with pytest.raises(rs.ConfigError, match=r"numbers, categories, known .*one array"):
        rs.data.Arrays(TABLE, Y, TABLE["numbers"], Y)
    with pytest.raises(rs.ConfigError, match=r"MLP .*several inputs: numbers"):
        sim(Tabular, arrays()).replaced(model=rs.models.MLP()).run(None)


def test_adversarial_training_refuses_integer_inputs():
    local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, objective=rs.objectives.Adversarial(radius=0.1))
    with pytest.raises(rs.ConfigError, match=r"Local\.objective.*categories"):
        sim(Tabular, arrays()).replaced(local=local).run(None)
