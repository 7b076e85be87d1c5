"""A round with too few clients: those that arrived in time are not late, and what they sent counts."""

import pytest

import raysim as rs
from raysim._coordinator.client_timelines import timeline
from raysim._experiment.stop_rules import why_over
from tests.exchange.clock import message_experiments
from tests.exchange.clock.timed_experiments import N, P, experiment
from tests.support.experiments import same

d, ROW = rs.devices, 32 * P
pytestmark = pytest.mark.filterwarnings("ignore:A round is skipped")


def one_slow(**changes):
    devices = rs.Devices(speed=d.Chosen((2,), 0.1, 1.0))
    return experiment(devices=devices, waiting=d.Deadline(4, at_least=N), **changes)


def away(folder, clients, start, end):
    """These clients are available only between two times."""
    rows = [f"{i},{start},{end}" if i in clients else f"{i},0,1000" for i in range(N)]
    (folder / "there.csv").write_text("\n".join(["client,start,end", *rows]))
    return rs.Devices(availability=d.Trace(str(folder / "there.csv")))


def test_one_client_too_few():
    result = one_slow().run(None)
    metrics = result.metrics
    assert metrics["late"].tolist()[1:] == [1] * 4
    assert metrics["bits_up"].tolist() == [k * (N - 1) * ROW for k in range(5)]
    assert metrics["skipped_bits"].tolist()[1:] == metrics["bits_up"].tolist()[1:]
    assert metrics["bits_down"].tolist() == [k * N * ROW for k in range(5)]
    assert metrics["client_updates"].tolist() == [k * N for k in range(5)]
    assert metrics["loss"].nunique() == 1
    assert "never changed" in result.reason
    assert why_over(result.simulation, metrics.to_dict("records")) == result.reason


def test_the_record_shows_who_was_late():
    table = one_slow(record="clients").run(None).cohort(1)
    assert table["late"].tolist() == [i == 2 for i in range(N)]
    assert table["bits_up"].tolist() == [0 if i == 2 else ROW for i in range(N)]
    assert table["sim_seconds"].tolist() == [30 if i == 2 else 3 for i in range(N)]


def test_the_timeline_shows_who_was_late():
    spans = timeline(one_slow(), rounds=1).spans
    assert {client for what, client, *_ in spans if what == "late"} == {2}
    assert {client for what, client, *_ in spans if what == "computes"} == set(range(N)) - {2}


def test_each_message_counts_with_its_own_length():
    metrics = message_experiments.experiment(waiting=d.Deadline(1.6, at_least=4)).run(None).metrics
    assert metrics["bits_up"].tolist() == [0, 37, 74, 111]


@pytest.mark.parametrize("waiting", [None, d.FirstOf(5), d.Deadline(9)], ids=repr)
def test_too_few_for_the_rule_after_some_left(waiting, tmp_path):
    rule = rs.rules.Robust(rs.aggregators.TrimmedMean(trim=2))
    sim = experiment(devices=away(tmp_path, (0, 1), 0, 1), waiting=waiting, rule=rule, rounds=1)
    last = sim.run(None).metrics.iloc[-1]
    assert (last["late"], last["bits_up"], last["bits_down"]) == (2, 4 * ROW, N * ROW)


@pytest.mark.parametrize("waiting", [d.FirstOf(4), d.Deadline(9), d.Deadline(9, at_least=5)], ids=repr)
def test_a_client_that_is_offline_all_round_receives_nothing(waiting, tmp_path):
    sim = experiment(devices=away(tmp_path, (0, 1), 500, 600), waiting=waiting, rounds=1)
    last = sim.run(None).metrics.iloc[-1]
    assert (last["late"], last["client_updates"], last["bits_down"]) == (2, 4, 4 * ROW)


def test_some_skipped_rounds_survive_an_interruption(tmp_path):
    sim = experiment(devices=rs.Devices(dropout=0.15), waiting=d.Deadline(4, at_least=N), rounds=8)
    whole = sim.run(None)
    sim.replaced(rounds=5).run(tmp_path)
    resumed = rs.resume(tmp_path, sim)
    assert same(resumed, whole)
    last = resumed.metrics.iloc[-1]
    assert 0 < last["skipped_bits"] == whole.metrics["skipped_bits"].iloc[-1] < last["bits_up"]
    assert not resumed.reason
