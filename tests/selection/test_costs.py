"""Who is chosen, and the bits and simulated seconds that this takes, by hand."""

import pytest
import torch

import raysim as rs
from raysim._coordinator.client_timelines import timeline
from tests.selection.small import MODEL, clients, cohorts, sessions
from tests.support.experiments import ran

S, Chosen = rs.selection, rs.devices.Chosen
LINKS = {"step_seconds": 3.0, "down": 64.0, "up": 32.0, "latency": 0.25}
"""The model takes 1 s down and 2 s up, a loss 1 s to compute and 1 s to send, and training 6 s."""
ALL_ASKED = S.PowerOfChoice(6)


def costs(result):
    return [result.totals[name] for name in ("bits_down", "bits_up", "client_updates", "examples_seen")]


def seconds(result):
    return result.metrics["sim_seconds"].tolist()[1:]


def test_candidates_pay_for_their_loss_alone():
    devices = rs.Devices(**LINKS, speed=Chosen((0,), 0.5, 1.0))
    result = clients(selection=ALL_ASKED, devices=devices).run(None)
    assert cohorts(result) == [[4, 5]]
    assert costs(result) == [6 * MODEL, 6 * 32 + 2 * MODEL, 2, 2 * 2 * 3]
    asking, training = 1.25 + 2 + 1.25, 6 + 2.25  # the slow client 0 is only asked
    assert seconds(result) == [asking + training]


def test_the_timeline_has_the_candidates():
    spans = timeline(clients(selection=ALL_ASKED, devices=rs.Devices(**LINKS)), rounds=1).spans
    of = lambda client: [(what, begin, end) for what, i, begin, end in spans if i == client]
    assert of(0) == [("receives", 0, 1.25), ("computes", 1.25, 2.25), ("sends", 2.25, 3.5)]
    assert of(5) == [*of(0), ("computes", 3.5, 9.5), ("sends", 9.5, 11.75)]


def test_the_chosen_weigh_the_same():
    sim = clients(sizes=(1, 1, 1, 1, 2, 9), selection=ALL_ASKED)
    equal = sim.replaced(selection=lambda pool: [4, 5], rule=rs.rules.Averaging(weighting="uniform"))
    assert torch.equal(sim.run(None).x_P, equal.run(None).x_P)


def test_nobody_is_asked_if_all_candidates_train():
    assert costs(clients(selection=S.PowerOfChoice(2)).run(None))[:3] == [2 * MODEL, 2 * MODEL, 2]


def test_a_compressed_model_is_broadcast_once():
    sim = clients(downlink=rs.compressors.Natural(), rounds=3)
    asked = sim.replaced(selection=S.PowerOfChoice(4)).run(None)
    assert asked.totals["bits_down"] == sim.run(None).totals["bits_down"] == 6 * (MODEL + 2 * 2 * 9)


def test_clients_that_follow_the_votes_have_the_model():
    vote = rs.rules.MajorityVote(rs.compressors.Sign(scale="none"), lr=0.1)
    sim = clients(rule=vote, local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1), rounds=3)
    asked = sim.replaced(selection=ALL_ASKED).run(None)
    assert asked.totals["bits_down"] == sim.run(None).totals["bits_down"]


def test_a_chosen_client_that_was_not_asked_downloads_the_model():
    def one_more(pool):
        pool.ask_loss([0, 1, 2])
        return [2, 3]

    result = clients(selection=one_more, devices=rs.Devices(**LINKS)).run(None)
    assert costs(result)[:3] == [4 * MODEL, 3 * 32 + 2 * MODEL, 2]
    assert seconds(result) == [3.5 + 1.25 + 8.25]


def test_candidates_that_leave_are_not_chosen(tmp_path):
    """Client 5 leaves before it has answered, and 4 while the server waits for the slow client 0."""
    there = sessions(tmp_path, *((i, 0, 100) for i in range(4)), (4, 0, 4), (5, 0, 2))
    devices = rs.Devices(**LINKS, speed=Chosen((0,), 0.5, 1.0), availability=there)
    result = clients(selection=ALL_ASKED, devices=devices).run(None)
    assert cohorts(result) == [[2, 3]]
    assert costs(result)[:3] == [6 * MODEL, 5 * 32 + 2 * MODEL, 2]
    assert seconds(result) == [4.5 + 8.25]


def test_a_deadline_counts_from_the_start_of_training():
    devices = rs.Devices(**LINKS, speed=Chosen((5,), 0.5, 1.0))
    result = clients(selection=ALL_ASKED, devices=devices, waiting=rs.devices.Deadline(9)).run(None)
    assert result.cohort()["late"].tolist() == [False, True]
    assert costs(result)[:3] == [6 * MODEL, 6 * 32 + MODEL, 2]
    assert seconds(result) == [4.5 + 9]


@pytest.mark.slow
def test_turns_wrap_around_and_pass_over_absent_clients(tmp_path):
    sim = clients(selection=S.RoundRobin(), cohort=4, rounds=3)
    assert cohorts(sim.run(None)) == [[0, 1, 2, 3], [0, 1, 4, 5], [2, 3, 4, 5]]
    there = sessions(tmp_path, *((i, 5 * (i == 1), 100) for i in range(6)))
    result = sim.replaced(devices=rs.Devices(**LINKS, availability=there)).run(None)
    assert cohorts(result) == [[0, 2, 3, 4], [0, 1, 2, 5], [0, 3, 4, 5]]


@pytest.mark.slow
def test_oort_exploits_high_losses_unless_they_are_slow():
    oort = S.Oort(seconds=10.0, exploration=1.0, decay=1.0, clip=1.0, cutoff=1.0)
    sim = clients((1, 2, 3, 10, 20, 30), selection=oort, rounds=4, devices=rs.Devices(**LINKS))
    *explored, exploited = cohorts(sim.run(None))
    assert sorted(i for cohort in explored for i in cohort) == list(range(6))
    assert exploited == [4, 5]
    slow = sim.replaced({"devices.speed": Chosen((5,), 0.1, 1.0)})  # its score shrinks by (10 / 63.5)²
    assert 5 not in cohorts(slow.run(None))[-1]
    assert cohorts(slow.replaced({"selection.penalty": 0.0}).run(None))[-1] == [4, 5]


@pytest.mark.slow
@pytest.mark.parametrize(("lr", "steps"), [(0.05, 3), (1.1, 1)])
def test_the_pacer_allows_more_time_when_losses_fall(lr, steps):
    """Of three windows, the second and the third can have less utility than the one before."""
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=lr), steps=2)
    sim = clients([1] * 6, selection=S.Oort(window=2), rounds=7, devices=rs.Devices(**LINKS), local=local)
    state = ran(sim)[0].server.state.selection
    assert (state["own.step"], state["own.steps"]) == (1.25 + 6 + 2.25, steps)
