"""The server's state: typed parts for their owners, a mapping for rules, and the names that checkpoints store."""

from dataclasses import replace

import pytest
import torch

from raysim._core.server_state import ClockState, FlightState, PersonalState, Server, ServerState
from raysim.optimizers import SGD

ONE = torch.ones(1)
STATE = ServerState(
    rule={"velocity": ONE, "model.3": ONE, "start": ONE},
    optimizer={"velocity": ONE},
    uplink={0: {"norm": ONE}, 2: {"rho": ONE}},
    downlink={"local_update.0.copy": ONE},
    clock=ClockState(now=7, ready_N=torch.tensor([7, 9])),
    flight=FlightState(ONE, torch.zeros(2, 6, dtype=torch.int64), 5, {4: ONE}, {1: ONE}, {"train_loss": ONE}),
    personal=PersonalState(ONE, torch.tensor([0])),
)
STORED = {
    "velocity",
    "model.3",
    "start",
    "optimizer.velocity",
    "uplink.0.norm",
    "uplink.2.rho",
    "downlink.local_update.0.copy",
    "clock.now",
    "clock.clients",
    "flight.message",
    "flight.tasks",
    "flight.count",
    "start.4",
    "ahead.1",
    "told.train_loss",
    "personal layers.mean",
    "personal layers.columns",
}


def test_every_part_is_read_back_from_stored_names():
    """These names are in checkpoints of released versions."""
    assert set(STATE.stored) == set(STATE) == STORED
    again = ServerState.from_stored(STATE.stored)
    assert again.stored.keys() == STORED
    assert all(torch.equal(again[name], value) for name, value in STATE.items())
    assert (again.now, again.clock.ready_N.tolist(), again.flight.count) == (7, [7, 9], 5)
    assert (again.rule.keys(), again.uplink.keys()) == (STATE.rule.keys(), STATE.uplink.keys())
    assert (again.flight.starts.keys(), again.flight.rows.keys()) == ({4}, {1})


@pytest.mark.parametrize(
    "changed",
    [
        lambda server, entry: server.at(server.x_P, **entry),
        lambda server, entry: Server(server.x_P, server.round, {**server.state, **entry}),
        lambda server, entry: replace(server, state=server.state | entry),
        lambda server, entry: server.step(None, 0 * ONE, **entry),
    ],
)
def test_rules_change_their_own_entries_alone(changed):
    server = Server(ONE, 3, STATE)
    after = changed(server, {"velocity": 2 * ONE})
    assert (after.state["velocity"], server.state["velocity"]) == (2, 1)
    assert after.state.keys() == STORED
    assert after.state.clock.now == 7


def test_a_state_can_be_written_to():
    """As the plain dictionary of earlier versions could."""
    server = Server(ONE, state={"count": ONE})
    server.state["count"] = 2 * ONE
    server.state["new"] = ONE
    del server.state["new"]
    after = server.at(ONE)
    after.state["count"] = 3 * ONE
    assert dict(server.state) == {"count": 2 * ONE}
    assert dict(after.state) == {"count": 3 * ONE}
    assert server.state.get("missing") is None
    assert server.state.get("optimizer.missing") is None


def test_an_optimiser_continues_from_its_own_state():
    server = Server(ONE)
    for _ in range(2):
        server = server.step(SGD(lr=1.0, momentum=0.5), ONE)
    assert server.x_P.item() == 1 - 1 - 1.5
    assert server.state["optimizer.velocity"].item() == 1.5
    assert not server.state.rule
