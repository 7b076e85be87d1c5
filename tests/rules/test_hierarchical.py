"""Hierarchical against the algorithm of Liu et al., with bits and seconds by hand."""

import itertools
import re
from dataclasses import dataclass

import numpy as np
import pandas as pd
import pytest
import torch
from rich.console import Console
from torch import nn

import raysim as rs
from raysim._exchange.channel.requests_and_replies import SummationTree
from raysim._report.run_tables import run_summary_table
from raysim.parts import DataError, Rule, Table, local_update
from tests.rules.flat import ByHand, average, sampled
from tests.support.experiments import arrays, same

H, C, D = rs.rules.Hierarchical, rs.compressors, rs.devices
GROUPS = (2, 0, 1, 0, 2, 2, 0, 1, 2, 2, 0, 2)
ROW = 32 * 18
"""Bits of the model of ``small``."""


def hierfavg(sim, group, sent=lambda g, change: change):
    """Algorithm 1 of the paper, in which a group counts as much as its clients that took part."""
    hand = ByHand(sim)
    top = hand.start
    edge, weight = dict.fromkeys(group, top), dict.fromkeys(group, 0)
    for round in range(sim.rounds):
        for g in edge:
            ids, models = [i for i in hand.cohort(round) if group[i] == g], []
            for i in ids:
                y = nn.Parameter(edge[g].clone())
                hand.train(i, y, torch.optim.SGD([y], lr=0.1))
                models.append(y.detach())
                weight[g] += hand.sizes[i] if sim.rule.weighting == "examples" else 1
            edge[g] = hand.average(ids, models) if ids else edge[g]
        if (round + 1) % sim.rule.period == 0:
            active = [g for g in edge if weight[g]]
            top = top + average((sent(g, edge[g] - top) for g in active), [weight[g] for g in active])
            edge, weight = dict.fromkeys(group, top), dict.fromkeys(group, 0)
    is_mean = sim.rule.evaluated == "mean" and any(weight.values())
    return average(edge.values(), list(weight.values())) if is_mean else top


def small(rule, **changes):
    """Four clients with ten examples each and a model of 18 numbers."""
    fields = {
        "data": arrays(n=40),
        "partition": rs.partitions.IID(4),
        "model": rs.models.Linear(),
        "local": rs.Local(rs.optimizers.SGD(lr=0.1), steps=2),
        "rounds": 4,
    }
    return rs.Simulation(rule=rule, **fields | changes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cohort", "block", "steps", "rounds", "weighting"),
    [
        (None, 12, 3, 5, "uniform"),
        (3, 2, 3, 6, "examples"),
        (None, 1, 1, 6, "examples"),
        (7, 3, 1, 6, "uniform"),
    ],
)
def test_as_the_paper(cohort, block, steps, rounds, weighting):
    sim = sampled(H(GROUPS, 3, weighting=weighting), cohort=cohort, rounds=rounds)
    sim = sim.replaced({"execution.block": block, "local.steps": steps})
    torch.testing.assert_close(sim.run(None).x_P, hierfavg(sim, GROUPS), rtol=1e-4, atol=1e-6)


def test_no_model_is_reported_before_it_is_sent():
    sim = small(H(2, 3))
    loss = sim.run(None).metrics.loss.tolist()
    assert loss[0] == loss[1] == loss[2] != loss[3] == loss[4]
    mean = sim.replaced({"rule.evaluated": "mean"})
    torch.testing.assert_close(mean.run(None).x_P, hierfavg(mean, (0, 0, 1, 1)), rtol=1e-4, atol=1e-6)


def test_each_group_remembers_its_own_errors():
    error = dict.fromkeys(GROUPS, 0)

    def top_k(g, change):
        whole = change + error[g]
        kept = torch.where(whole.abs() >= whole.abs().topk(len(whole) // 3).values[-1], whole, 0)
        error[g] = whole - kept
        return kept

    sim = sampled(H(GROUPS, 2, uplink=C.Feedback(C.TopK(1 / 3))), cohort=2, rounds=8, data=arrays(600, 30))
    torch.testing.assert_close(sim.run(None).x_P, hierfavg(sim, GROUPS, top_k), rtol=1e-4, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("more", "server"),
    [
        ({"uplink": [C.Feedback(C.TopK(0.2))], "downlink": C.TopK(0.5)}, None),
        (
            {"devices": rs.Devices(speed=D.LogNormal(), up=1e3, dropout=0.3), "waiting": D.FirstOf(3)},
            rs.optimizers.Adam(lr=0.01, eps=1e-3),
        ),
    ],
)
def test_with_period_one_it_is_averaging(more, server):
    rules = H(GROUPS, 1, server), rs.rules.Averaging(server)
    two, one = (sampled(rule, data=arrays(600, 30), **more).run(None) for rule in rules)
    torch.testing.assert_close(two.x_P, one.x_P, rtol=1e-4, atol=1e-6)
    columns = one.metrics.columns.drop("seconds")
    pd.testing.assert_frame_equal(two.metrics[columns], one.metrics[columns], rtol=1e-4)


def test_bits_of_each_level():
    metrics = small(H(2, 2)).run(None).metrics
    assert metrics.bits_up.tolist() == metrics.bits_down.tolist() == [4 * ROW * r for r in range(5)]
    assert (
        metrics.top_bits_up.tolist()[1:]
        == metrics.top_bits_down.tolist()[1:]
        == [0, 2 * ROW, 2 * ROW, 4 * ROW]
    )
    # A number and its place among 18 take 32 + 5 bits. The first message down is sent in full.
    rule = H(2, 2, uplink=C.TopK(2 / 18), downlink=C.TopK(1 / 18))
    last = small(rule, uplink=[C.Natural()], downlink=C.TopK(2 / 18)).run(None).metrics.iloc[-1]
    assert (last.top_bits_up, last.top_bits_down) == (2 * 2 * 2 * 37, 2 * (ROW + 37))
    assert (last.bits_up, last.bits_down) == (4 * 4 * 18 * 9, 4 * (ROW + 3 * 2 * 37))


@pytest.mark.slow
def test_running_statistics_pass_the_compressors():
    network = lambda: nn.Sequential(nn.BatchNorm1d(5, affine=False), nn.Linear(5, 3))
    rules = H(2, 2, uplink=C.TopK(1 / 18), downlink=C.TopK(1 / 18)), rs.rules.Averaging()
    two, one = (small(rule, model=network).run(None) for rule in rules)
    torch.testing.assert_close(two.model()[0].running_var, one.model()[0].running_var)
    last, statistics = two.metrics.iloc[-1], 32 * 10
    assert last.top_bits_up == 2 * 2 * (37 + statistics)
    assert last.top_bits_down == 2 * (ROW + 37 + 2 * statistics)


def test_a_group_without_clients_sends_nothing():
    last = small(H(4, 1), cohort=1).run(None).metrics.iloc[-1]
    assert (last.top_bits_up, last.top_bits_down) == (4 * ROW, 4 * 4 * ROW)


def test_seconds_of_each_level():
    devices = rs.Devices(speed=D.Chosen((3,), 0.5), up=ROW, down=ROW / 2, latency=0.25, bandwidths=[ROW * 10])
    metrics = small(H(2, 2, up=ROW / 10, down=ROW / 5, latency=3), devices=devices).run(None).metrics
    round, top = 2.25 + 4 + 1.25, 13 + 8
    assert metrics.sim_seconds.tolist() == [0, round, 2 * round + top, 3 * round + top, 4 * round + 2 * top]
    assert metrics["sim_seconds_at_5.76kbit"].iloc[-1] == pytest.approx(4 * 4.7 + 2 * top)


def test_each_group_has_a_link_of_its_own():
    devices = rs.Devices(server_up=ROW, server_down=ROW)
    seconds = lambda rule: small(rule, devices=devices, rounds=1).run(None).metrics.sim_seconds.iloc[-1]
    assert [seconds(H(g)) for g in (1, 2, 4, (0, 0, 0, 1))] == pytest.approx([10, 6, 4, 8])


@pytest.mark.slow
def test_groups_wait_for_each_other_only_at_the_top(tmp_path):
    sim = small(H(2, 4), devices=rs.Devices(jitter=D.LogNormal(sigma=1.0)), record="clients")
    result = sim.run(None)
    slowest_RG = np.array([result.cohort(r).sim_seconds.to_numpy().reshape(2, 2).max(1) for r in range(1, 5)])
    assert result.metrics.sim_seconds.iloc[-1] == pytest.approx(slowest_RG.sum(0).max())
    assert slowest_RG.sum(0).max() < slowest_RG.max(1).sum()
    sim.replaced(rounds=2).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", sim), result)


def test_after_a_skipped_round_the_top_catches_up():
    sim = small(H(2, 2), devices=rs.Devices(dropout=0.7), rounds=30)
    with pytest.warns(UserWarning, match="skipped"):
        metrics = sim.run(None).metrics.fillna(0)
    due, expected = 2, []
    for round in metrics["round"][metrics.bits_up.diff() > 0]:
        if round >= due:
            due, expected = round // 2 * 2 + 2, [*expected, round]
    assert metrics["round"][metrics.top_bits_down.diff() > 0].tolist() == expected
    assert any(round % 2 for round in expected)


@pytest.mark.parametrize("blocks", [1, 2, 5, 8])
def test_sums_by_group_do_not_depend_on_their_order(blocks):
    draw = torch.Generator().manual_seed(blocks)
    groups = [torch.randint(6, (3,), generator=draw).unique() for _ in range(blocks)]
    rows, totals = [torch.randn(len(g), 4, generator=draw) for g in groups], []
    for order, borrowed in itertools.product((range(blocks), range(blocks)[::-1]), (True, False)):
        tree = SummationTree(blocks)
        for b in order:
            tree.add((0, b), (groups[b], rows[b] if borrowed else rows[b].clone()), borrowed)
        totals.append(tree.total())
    expected = torch.zeros(6, 4).index_add(0, torch.cat(groups), torch.cat(rows))
    torch.testing.assert_close(totals[0][1], expected[torch.cat(groups).unique()])
    assert all(torch.equal(total[1], totals[0][1]) for total in totals)


@dataclass(frozen=True)
class FromTable(Rule):
    """Two clients begin at each of two models, in the reverse of the table's order."""

    summed: bool

    def round(self, clients, server):
        table = Table(torch.stack([server.x_P, -server.x_P]), np.array([1, 1, 0, 0]))
        function = local_update if self.summed else lambda cohort, start: cohort.update(start)
        return server.at(server.x_P + clients.mean(function, table))


def test_a_table_may_have_its_rows_in_any_order():
    one_step = {"local": rs.Local(rs.optimizers.SGD(lr=0.1), steps=1), "execution": rs.Execution("inplace")}
    torch.testing.assert_close(
        *(small(FromTable(summed), **one_step).run(None).x_P for summed in (True, False))
    )


# ---- groups from the data --------------------------------------------------------------------------------------


def stores():
    rng = np.random.default_rng(0)
    store, x = np.arange(120) % 6, rng.standard_normal((120, 2))
    region = np.array(["west", "east", "west", "north", "east", "west"])[store]
    return pd.DataFrame({"store": store * 5, "region": region, "a": x[:, 0], "b": x[:, 1], "y": x.sum(1) > 0})


def of_stores(source, groups="region", **changes):
    data = rs.data.Table(source, y="y", clients="store", features=("a", "b"))
    return small(H(groups, 2), **{"data": data, "partition": rs.partitions.ByGroup()} | changes)


LISTED = ("w", "e", "w", "n", "e", "w")


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"evaluation": rs.Evaluation(unseen=0.34)}])
def test_groups_from_a_column(more, tmp_path):
    frame = stores().replace({"east": "NA"})
    frame.loc[:29, "region"] = None
    frame.loc[90:, "region"] += " "
    frame.to_csv(tmp_path / "stores.csv", sep=";", index=False)
    sims = (of_stores(tmp_path / "stores.csv", groups, **more) for groups in ("region", LISTED))
    assert same(*(sim.run(None) for sim in sims))


def test_groups_from_a_column_of_hugging_face():
    import datasets

    dataset = datasets.Dataset.from_pandas(stores())
    data = rs.data.HuggingFace(dataset=dataset, x=("a", "b"), y="y", clients="store", test=0.2)
    assert same(*(of_stores(stores(), groups, data=data).run(None) for groups in ("region", LISTED)))


def test_other_groups_do_not_resume(tmp_path):
    file = tmp_path / "stores.csv"
    stores().to_csv(file, index=False)
    of_stores(file, rounds=1).run(tmp_path / "run")
    stores().replace({"north": "east"}).to_csv(file, index=False)
    with pytest.raises(rs.ConfigError, match="not those with which this run began"):
        rs.resume(tmp_path / "run", of_stores(file))


def changed(rows, value):
    frame = stores()
    frame.loc[rows, "region"] = value
    return frame


@pytest.mark.parametrize(
    ("sim", "text"),
    [
        (lambda: of_stores(changed(7, "west")), "client '5' has 'west' here, and 'east' above"),
        (lambda: of_stores(changed(np.arange(120) % 6 == 1, None)), "client '5' has no value"),
        (lambda: of_stores(stores(), "regio"), "regio.*region"),
        (lambda: of_stores(stores(), partition=rs.partitions.IID(3)), "several owners"),
        (lambda: of_stores(stores(), (0, 1)), "groups of 2 clients, but the partition has 6"),
        (lambda: small(H("region")), "Arrays has no columns"),
        (lambda: small(H(5)), "only 4 clients"),
        (lambda: small(H(2), devices=rs.Devices(collectives=True)), "no server"),
        (lambda: small(H(2), uplink=[rs.privacy.GaussianMechanism(noise_multiplier=1.0)]), "at='client'"),
        (lambda: small(H(2, downlink=C.Feedback(C.TopK(0.5)))), "add it again"),
    ],
)
def test_refusals(sim, text):
    with pytest.raises((rs.ConfigError, DataError), match=text):
        sim().run(None)


def test_links_without_a_clock_are_warned_of():
    with pytest.warns(UserWarning, match="Hierarchical.up is 1000"):
        small(H(2, up=1e3)).run(None)


def test_the_closing_table_has_the_bits_to_the_top_and_the_privacy_spent():
    sim = small(H(2, 2)).replaced({"local.privacy": rs.privacy.DPSGD(clip=1.0, epsilon=4.0)})
    console = Console(record=True, width=120)
    console.print(run_summary_table(sim.run(None)))
    text = console.export_text()
    assert re.search(r"uplink to the top +288 bytes", text)
    assert re.search(r"example epsilon +(3\.99|4\.00)", text)
