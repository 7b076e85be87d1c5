"""With ``keep_state``, a torch optimiser continues whole, as in a loop in which each client keeps the object."""

import collections
import dataclasses
import enum
import functools
import threading

import pytest
import torch
from torch import optim

import raysim as rs
from tests.support.experiments import same
from tests.system.user_code.usual import assert_close, by_hand, experiment, with_optimizer

WORK = {"epochs": 1, "batch_size": 256, "keep_state": True}


class Adapting(optim.SGD):
    """Changes its groups, an attribute, a generator, and the method that it calls."""

    def __init__(self, params, lr=0.01):
        super().__init__(params, lr, momentum=0.5)
        self.count, self.noise, self.phase = 0, torch.Generator().manual_seed(1), self.grow
        self.lock = threading.Lock()

    def grow(self, group):
        group["lr"] *= 1.5 + torch.rand((), generator=self.noise).item()

    def shrink(self, group):
        group["momentum"] *= 0.5

    def step(self):
        super().step()
        self.count += 1
        self.phase(self.param_groups[0])
        if self.count == 3:
            self.phase = self.shrink


class Sign(enum.Enum):
    DOWN = -1


@dataclasses.dataclass(slots=True)
class History:
    gradients: collections.deque
    sign: Sign
    dtype: torch.dtype


class Remembering(optim.Optimizer):
    """Has objects in its state, and values that torch's ``load_state_dict`` would cast."""

    def __init__(self, params):
        super().__init__(params, {})

    @torch.no_grad()
    def step(self):
        for p in self.param_groups[0]["params"]:
            state = self.state[p]
            if not state:
                history = History(collections.deque(maxlen=3), Sign.DOWN, p.dtype)
                state.update(history=history, mask=p > 0, way="mean", weights=p.data)
            history = state["history"]
            history.gradients.append(p.grad.clone())
            mean = getattr(torch.stack(list(history.gradients)), state["way"])(0, dtype=history.dtype)
            state["weights"] += 0.1 * history.sign.value * mean.masked_fill(state["mask"], 0)


class Lookahead:
    """Shares its groups with an inner optimiser, whose state no ``state_dict`` shows."""

    def __init__(self, params):
        self.inner = optim.SGD(params, 0.1, momentum=0.9)
        self.param_groups, self.zero_grad = self.inner.param_groups, self.inner.zero_grad
        self.slow = {p: p.detach().clone() for p in params}

    @torch.no_grad()
    def step(self):
        self.inner.step()
        self.param_groups[0]["lr"] *= 0.8
        for p, slow in self.slow.items():
            p.lerp_(slow.lerp_(p, 0.5), 0.5)


def kept_by_hand(sim, make, train=with_optimizer):
    made = {}

    def each(model, batches, client):
        if client not in made:
            made[client] = make(list(model.parameters()))
        train(model, batches, made[client])

    return by_hand(sim, each)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Adapting, Remembering, Lookahead])
def test_all_that_an_optimiser_holds_continues_also_after_a_checkpoint(kind, tmp_path):
    sim = experiment(rs.Local(kind, **WORK))
    whole = sim.run(None)
    assert_close(whole, kept_by_hand(sim, kind))
    sim.replaced(rounds=2).run(tmp_path)
    assert same(rs.resume(tmp_path, simulation=sim), whole)


def decaying(model, loader, optimizer):
    with_optimizer(model, loader, optimizer)
    optimizer.param_groups[0]["lr"] *= 0.5


@pytest.mark.slow
def test_a_rate_that_the_function_sets_lasts():
    sgd = functools.partial(optim.SGD, lr=0.2)
    sim = experiment(rs.Local(sgd, train=decaying, **WORK))
    assert_close(sim.run(None), kept_by_hand(sim, sgd, decaying))


def test_a_rate_that_follows_the_round_replaces_the_kept_one():
    by_round = lambda params, client: optim.SGD(params, 0.2 * 0.5**client.round, momentum=0.9)
    sim = experiment(rs.Local(by_round, **WORK))
    assert_close(sim.run(None), kept_by_hand(sim, lambda params: optim.SGD(params, 0.2, 0.9), decaying))


def test_an_object_of_the_program_is_not_set_back():
    log = []

    class Logging(optim.SGD):
        def __init__(self, params):
            super().__init__(params, 0.1)
            self.log = log

        def step(self):
            self.log.append(1)
            super().step()

    experiment(rs.Local(Logging, steps=1, keep_state=True)).run(None)
    assert len(log) == 15


class Late(optim.SGD):
    def step(self):
        self.lock = threading.Lock()
        super().step()


def unfreezing(model, client):
    return optim.SGD(list(model.parameters())[: 1 + client.round], 0.1)


@pytest.mark.slow
@pytest.mark.parametrize(("make", "words"), [(Late, "holds lock"), (unfreezing, "other parameters")])
def test_what_cannot_continue_is_refused_with_a_cure(make, words):
    with pytest.raises(rs.ConfigError, match=f"{words}.*keep_state=False"):
        experiment(rs.Local(make, **WORK)).run(None)
    assert experiment(rs.Local(make, **WORK | {"keep_state": False})).run(None).status == "finished"
