"""Leader against a naive LSGD from the poster and the authors' code; its bits and refusals."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.regularisers import Pull
from raysim.rules.leader import combine_pulls, groups_of
from tests.support.experiments import digits
from tests.support.personal_models import Stepwise, few, played, workers_of

N = 7
KEPT = rs.Local(optimizer=rs.optimizers.SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)


def naive(sim, rule, optimizer):
    """LSGD, worker after worker. Returns models, centre and the leader of every round."""
    workers = workers_of(sim, optimizer)
    group = groups_by_hand(N, rule.groups)
    near = [workers[0].flat] * N  # leaders of the last communication: all begin at one model
    top = workers[0].flat
    history, led = [[] for _ in workers], []
    for r in range(sim.rounds):
        scores = []
        for i, w in enumerate(workers):
            loss = train(w, rule, near[i], top)
            history[i] = [*history[i], loss][-rule.window :]
            running = sum(history[i]) / len(history[i])
            scores.append(w.loss().item() if rule.score == "full" else running)
        order = sorted(range(N), key=lambda i: (scores[i], i))
        first_of = {g: next(i for i in order if group[i] == g) for g in set(group)}
        near = [workers[first_of[g]].flat for g in group]
        led.append(order[0])
        meets = (r + 1) % rule.global_every == 0
        top = workers[order[0]].flat if meets else top
        for i, w in enumerate(workers):
            if rule.pull_at == "communication" or (rule.pull_at == "both" and r + 1 < sim.rounds):
                w.flat = w.flat - rule.pull * (w.flat - near[i])
                if meets:
                    w.flat = w.flat - rule.global_pull * (w.flat - top)
    models = torch.stack([w.flat for w in workers])
    return models, models.mean(0), led


def train(w, rule, near, top):
    """A round's local steps of one worker; the code's prox pulls to the global leader first."""
    if rule.pull_at == "communication":
        return w.train(3)
    if rule.pull_at == "objective":
        squared = lambda x, z: 0.5 * (x - z).square().sum()
        return w.train(3, lambda x: rule.pull * squared(x, near) + rule.global_pull * squared(x, top))
    to = lambda x, z, p: (1 - p) * x + p * z
    tau, tau_g = (3, 3 * rule.global_every) if rule.pull_at == "both" else (1, 1)
    return w.train(3, after_step=lambda x: to(to(x, top, rule.global_pull / tau_g), near, rule.pull / tau))


def groups_by_hand(clients, groups):
    """The first ``clients % groups`` groups have one client more."""
    small, more = divmod(clients, groups)
    return [g for g in range(groups) for _ in range(small + (g < more))]


RULES = {
    "alone": {"pull": 0.0},  # local training: nobody moves towards anybody
    "single": {"pull": 0.2},
    "multi": {"pull": 0.1, "global_pull": 0.2, "groups": 3},
    "rarely": {"pull": 0.1, "global_pull": 0.3, "groups": 2, "global_every": 3, "window": 2},
    "full": {"pull": 0.2, "global_pull": 0.1, "groups": 3, "score": "full"},
}
SGD = {"lr": 0.05, "momentum": 0.9, "nesterov": True, "weight_decay": 1e-3}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "pull_at"),
    [
        *(("rarely", at) for at in ("communication", "step", "objective", "both")),
        ("alone", "step"),
        ("single", "communication"),
        ("single", "both"),
        ("multi", "objective"),
        ("full", "communication"),
        ("full", "step"),
    ],
)
def test_equals_naive_lsgd(kind, pull_at):
    rule = rs.rules.Leader(pull_at=pull_at, **RULES[kind])
    local = rs.Local(optimizer=rs.optimizers.SGD(**SGD), steps=3, keep_state=True)
    sim = few(rule, partition=rs.partitions.IID(clients=N), local=local)
    models, centre, led = naive(sim, rule, lambda p: torch.optim.SGD(p, **SGD))
    x_P, own_NP, rows = played(sim)
    torch.testing.assert_close(own_NP, models, rtol=1e-4, atol=1e-5)
    torch.testing.assert_close(x_P, centre, rtol=1e-4, atol=1e-5)
    assert [row["leader"] for row in rows[1:]] == led


@pytest.mark.slow
@pytest.mark.parametrize("window", [1, 3])
def test_changing_leaders(window):
    """Shuffled mini-batches: the models of each round, looked at before, are combined by the losses it reports."""
    rule = rs.rules.Leader(pull=0.1, global_pull=0.2, groups=2, global_every=2, window=window)
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=2)
    # Clients are all alike: chance decides who leads.
    run = Stepwise(few(rule, local=local, data=rs.data.Digits()))
    group, losses, led = [0, 0, 0, 1, 1], [], []
    for r in range(12):
        looking = run.clients()
        seen_CP = looking.rows(rule.models, run.server, measure=True)
        x_NP = seen_CP[np.argsort(looking.ids)]
        clients = run.step()
        losses = [*losses, clients.reports["train_loss"][np.argsort(clients.ids)]][-window:]
        score = np.mean(losses, axis=0)
        led.append(int(score.argmin()))
        assert clients.notes["leader"] == led[-1]
        assert clients.notes["leader_loss"] == pytest.approx(score.min(), rel=1e-6)
        near = x_NP[[score[:3].argmin(), 3 + score[3:].argmin()]]
        expected = x_NP - 0.1 * (x_NP - near[group])
        if r % 2 == 1:
            expected = expected - 0.2 * (expected - x_NP[led[-1]])
        torch.testing.assert_close(run.models_NP, expected, rtol=1e-5, atol=1e-6)
    assert len(set(led)) > 2


# ---- the parts ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("clients", "groups"), [(7, 3), (6, 3), (5, 1), (4, 4), (13, 5)])
def test_groups_are_even_and_consecutive(clients, groups):
    assert groups_of(clients, groups).tolist() == groups_by_hand(clients, groups)


def test_combined_pulls_equal_successive_ones():
    x_CP, a_CP = torch.randn(2, 3, 4, generator=torch.Generator().manual_seed(0))
    b_P = torch.arange(4.0)
    for moves in (
        [(0.3, a_CP), (0.2, b_P)],
        [(0.2, b_P), (0.3, a_CP)],
        [(0.3, a_CP), (0.2, b_P), (0.9, a_CP)],
        [(0.0, a_CP), (0.2, b_P)],
        [(0.3, None), (0.2, b_P)],
    ):
        moved, expected = x_CP.clone(), x_CP
        for strength, towards in moves:
            expected = expected if towards is None else (1 - strength) * expected + strength * towards
        combine_pulls(moves).apply(moved)
        torch.testing.assert_close(moved, expected)
    assert combine_pulls([(0.0, a_CP), (0.5, None)]) is None
    assert vars(combine_pulls([(0.5, b_P)])) == vars(Pull(0.5, b_P))


def test_the_lowest_id_leads_with_equal_losses():
    """The same data everywhere: the same models, the same losses."""
    data = rs.data.Digits().load()
    x, y = data.x_train[:20], data.y_train[:20]
    tile = rs.data.Arrays(x_train=np.tile(x, (6, 1, 1, 1)), y_train=np.tile(y, 6), x_test=x, y_test=y)
    share = rs.partitions.Explicit(indices=[np.arange(20) + 20 * c for c in range(6)])
    run = Stepwise(few(rs.rules.Leader(groups=2, pull_at="step"), data=tile, partition=share))
    for _ in range(3):
        assert run.step().notes["leader"] == 0
    assert run.server.state["groups"].tolist() == [0, 0, 0, 1, 1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("pull_at", ["communication", "step", "objective", "both"])
def test_models_before_the_communication(pull_at):
    """What probes look at is what the round then combines; looking changes nothing."""
    rule = rs.rules.Leader(pull=0.5, pull_at=pull_at, groups=2, global_pull=0.2, window=2)
    run, other = (Stepwise(few(rule, local=KEPT)) for _ in range(2))
    for _ in range(3):
        clients = run.clients()
        seen_CP = clients.rows(rule.models, run.server, measure=True)
        seen_NP = seen_CP[np.argsort(clients.ids)]
        run.step()
        done = other.step()
        assert torch.equal(run.server.x_P, other.server.x_P)
        if pull_at == "communication":
            leader = int(done.notes["leader"])
            assert torch.equal(run.models_NP[leader], other.models_NP[leader])
            torch.testing.assert_close(run.models_NP[leader], seen_NP[leader])  # whom nobody pulls
        else:
            assert torch.equal(run.models_NP, seen_NP)


# ---- bits --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "up_rows", "down_rows"),
    [
        # down: the first model, then every round the group's leader and where due the global one
        ({}, 4 * 1, 1 + 4),
        ({"groups": 3}, 4 * 3, 1 + 4),
        ({"groups": 3, "global_pull": 0.1}, 4 * 3, 1 + 4 + 4),
        ({"groups": 3, "global_pull": 0.1, "global_every": 2}, 4 * 3, 1 + 4 + 2),
        # down: the first model, then in every round but the first what is followed through its steps
        ({"pull_at": "step"}, 4 * 1, 1 + 3),
        ({"pull_at": "both"}, 4 * 1, 1 + 3),
        ({"pull_at": "objective", "groups": 3, "global_pull": 0.1, "score": "full"}, 4 * 3, 1 + 3 + 3),
    ],
)
def test_bits_by_hand(fields, up_rows, down_rows):
    """Up: a score a client and the leaders' models. Down, to every client: so many models in four rounds."""
    x_P, _, rows = played(few(rs.rules.Leader(**fields), rounds=4))
    P = len(x_P)
    assert rows[-1]["bits_up"] == 32 * (4 * 5 + up_rows * P)
    assert rows[-1]["bits_down"] == 32 * 5 * P * down_rows


# ---- refusals ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"pull": 1.0}, "must sum to less than 1, got 1.0 + 0.0"),
        ({"pull": 0.6, "global_pull": 0.4, "groups": 2}, "must sum to less than 1, got 0.6 + 0.4"),
        ({"pull": 2.0, "pull_at": "step"}, "must sum to less than 1"),
        ({"pull": -0.1}, "Leader.pull must be"),
        ({"groups": 0}, "Leader.groups must be"),
        ({"global_pull": 0.1}, "With one group its leader is the global leader"),
        ({"global_every": 2}, "With one group"),
        ({"pull_at": "start"}, "Leader.pull_at must be"),
        ({"score": "best"}, "Leader.score must be"),
        ({"window": 0}, "Leader.window must be"),
    ],
)
def test_invalid_fields_are_refused(fields, words):
    with pytest.raises(rs.ConfigError) as error:
        rs.rules.Leader(**fields)
    assert words in str(error.value)


def test_an_objective_allows_a_stronger_pull():
    rs.rules.Leader(pull=3.0, pull_at="objective")


def test_invalid_experiments_are_refused():
    with pytest.raises(rs.ConfigError, match=r"Leader\.groups .*6.* 5 clients"):
        few(rs.rules.Leader(groups=6))
    with pytest.raises(rs.ConfigError, match="every client"):
        few(rs.rules.Leader(), cohort=3)
    no_steps = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=0)
    with pytest.raises(rs.ConfigError, match=r"losses.*Local\.steps .*0"):
        few(rs.rules.Leader(), local=no_steps)
    few(rs.rules.Leader(score="full"), local=no_steps)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "crossings", "collectives"),
    [({}, 6, True), ({"groups": 2, "global_pull": 0.1, "global_every": 3}, 2, False)],
)
def test_the_global_leader_crosses_the_slow_link(fields, crossings, collectives):
    """It takes time at every bandwidth of the other links, and changes nothing else."""
    devices = rs.Devices(step_seconds=0.1, up=1e6, down=1e6, bandwidths=(1e5,), collectives=collectives)
    fast, slow = (
        digits(rule=rs.rules.Leader(**fields, global_link=link), devices=devices, cohort=None, rounds=6).run(
            None
        )
        for link in (None, 1e4)
    )
    more = (slow.metrics - fast.metrics).iloc[-1]
    seconds = crossings * 32 * fast.x_P.numel() / 1e4
    assert [more["sim_seconds"], more["sim_seconds_at_100kbit"]] == pytest.approx([seconds, seconds])
    assert more["loss"] == more["bits_up"] == more["bits_down"] == 0
