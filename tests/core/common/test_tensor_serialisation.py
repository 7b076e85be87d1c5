"""Plain values in the server's state come back from a checkpoint as they were; others are refused at once."""

import copy
from collections import Counter, defaultdict, deque
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._core.server_state import Server
from raysim._experiment.storage import checkpoint
from raysim.parts import Rule, local_update
from tests.support.experiments import digits


def test_values_keep_their_types_and_digits(tmp_path):
    state = {
        "scalars": [None, True, 2**80, 0.1 + 0.2, -0.0, float("nan"), -float("inf"), "ü\0"],
        "nested": {3: (1, [2.0], {}), ("a", 1): ["tensor", 0], None: torch.Size([2])},
        "numpy": [
            np.float32(0.1),
            np.bool_(True),
            np.array(2),
            np.arange(6).reshape(2, 3).T,
            np.zeros((0, 2)),
        ],
        "collections": (Counter("aab"), deque([torch.ones(1, dtype=torch.bfloat16)], 3)),
        "network": nn.BatchNorm1d(2).state_dict(),
        "uplink.0.count": 3,
        "x_P": torch.zeros(2),
        "plain values.0": torch.arange(2),
    }
    read = checkpoint.save(tmp_path, Server(torch.ones(2), 1, state), lambda _: 0, {}).server()
    assert {n: repr(v) for n, v in read.state.items()} == {n: repr(v) for n, v in state.items()}
    assert read.state["network"]._metadata == state["network"]._metadata
    assert read.x_P.tolist() == [1, 1]


@dataclass(frozen=True)
class Learning(Rule):
    """The server trains a network of its own, which scales its steps."""

    def round(self, clients, server):
        net = nn.Linear(3, 1)
        adam = torch.optim.Adam(net.parameters(), 0.1)
        if server.round:
            net.load_state_dict(server.state["net"])
            adam.load_state_dict(copy.deepcopy(server.state["adam"]))
        with torch.enable_grad():
            out = net(server.x_P[:3]).sigmoid().sum()
            out.backward()
        adam.step()
        scale = 0.5 * server.state.get("scale", 1) + out.item()
        x_P = server.x_P + scale * clients.mean(local_update, server.x_P)
        return server.at(x_P, scale=scale, net=net.state_dict(), adam=adam.state_dict())


@pytest.mark.slow
def test_a_run_resumes_exactly(tmp_path):
    sim = digits(
        rule=Learning(), probes=(rs.probes.Drift(),), evaluation=rs.Evaluation(test=0.2), record="clients"
    )
    sim.replaced(rounds=2).run(tmp_path / "run")
    rs.resume(tmp_path / "run", sim)
    assert torch.equal(rs.Result.read(tmp_path / "run").x_P, sim.run(None).x_P)


def circle():
    inner = []
    inner.append(inner)
    return inner


OTHERS = {
    "Linear": lambda: {"a": [nn.Linear(1, 1)]},
    "defaultdict": lambda: defaultdict(list),
    "object": lambda: np.array([None]),
    "sparse": lambda: torch.eye(2).to_sparse(),
    "itself": circle,
}


@dataclass(frozen=True)
class Keeping(Rule):
    kind: str

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(local_update, server.x_P), mine=OTHERS[self.kind]())


@pytest.mark.slow
@pytest.mark.parametrize("kind", OTHERS)
def test_other_values_are_refused_in_the_first_round_of_a_run_with_a_folder(tmp_path, kind):
    sim = digits(rule=Keeping(kind), rounds=2)
    events = []
    with pytest.raises(rs.ConfigError, match=f"'mine' .* holds .*{kind}"):
        sim.run(tmp_path / "run", on_event=events.append)
    assert [event.round for event in events if isinstance(event, rs.events.Evaluated)] == [0]
    assert sim.run(None).status == "finished"
