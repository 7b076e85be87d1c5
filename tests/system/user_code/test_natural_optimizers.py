"""Ways in which people write an optimiser give the result of the careful way, wherever optimisers run."""

from dataclasses import dataclass

import pytest
import torch

import raysim as rs
from raysim import parts
from raysim._core.layer_settings import Layers
from tests.system.user_code.natural_optimizers import (
    HEAVY,
    MLP,
    PLAIN,
    Assigning,
    TwoGradients,
    assert_same_model,
    experiment,
)

pytestmark = pytest.mark.slow


class Returning(Assigning):
    def update(self, x_CP, grad_CP, state, lr):
        state.update(v=0.5 * state["v"] + grad_CP)
        return x_CP - lr * state["v"]


class Aliasing(Assigning):
    def init(self, x_CP):
        return dict.fromkeys(["older", "gradient", "v"], torch.zeros_like(x_CP))

    def update(self, x_CP, grad_CP, state, lr):
        new_CP = grad_CP + 0.5 * (state["gradient"] + 0.5 * state["older"])
        state["v"], state["older"], state["gradient"] = new_CP, state["v"], grad_CP
        x_CP -= lr * new_CP


class Shaped(Assigning):
    def init(self, x_CP):
        return {"v": x_CP.new_zeros(len(x_CP), 2, x_CP.shape[1]), "steps": x_CP.new_zeros(len(x_CP))}

    def update(self, x_CP, grad_CP, state, lr):
        state["v"] = 0.5 * state["v"] + grad_CP[:, None]
        state["steps"] += 1
        state["scratch"] = state["v"].mean(1) * state["steps"].sign()[:, None]
        x_CP -= lr * state["scratch"]


class Lazy(Assigning):
    def init(self, x_CP):
        return {}

    def update(self, x_CP, grad_CP, state, lr):
        state["v"] = 0.5 * state["v"] + grad_CP if "v" in state else grad_CP
        x_CP -= lr * state["v"]


class Listing(Assigning):
    def init(self, x_CP):
        return {"gradients": [], "steps": 0}

    def update(self, x_CP, grad_CP, state, lr):
        state["gradients"].insert(0, grad_CP)
        state["steps"] += 1
        x_CP -= lr * sum(0.5**k * state["gradients"][k] for k in range(state["steps"]))


LOOP = rs.Execution(form="loop")
PLACES = {
    "stacked": experiment,
    "without statistics": lambda o: experiment(o, model=MLP),
    "loop": lambda o: experiment(o, execution=LOOP),
    "inside a rule's": lambda o: experiment(o, rule=rs.rules.SequentialGradAlign(0.1)),
    "kept": lambda o: experiment(o, {"keep_state": True}, cohort=2),
    "by layer": lambda o: experiment(PLAIN, {"layers": [Layers("*weight", optimizer=o)]}),
    "by layer in a loop": lambda o: experiment(
        o, {"layers": [Layers("*bias", lr_factor=2.0)]}, execution=LOOP
    ),
    "head first": lambda o: experiment(o, {"epochs": None, "steps": 5, "head_steps": 2}, keep=["3.*"]),
    "single steps": lambda o: experiment(o, rule=rs.rules.APFL(), model=MLP),
    "server": lambda o: experiment(PLAIN, rule=rs.rules.Averaging(server=o)),
}
STYLES = (Assigning, Returning, Aliasing, Shaped, Lazy, Listing)
REFUSED = [(Lazy, "kept"), (Listing, "kept"), (Listing, "server")]


@pytest.mark.parametrize("place", PLACES)
def test_every_style_is_heavy_ball_in_every_place(place):
    run = lambda optimizer: PLACES[place](optimizer).run(None).x_P
    expected, near = run(HEAVY), {"rtol": 1e-4, "atol": 1e-5}
    assert not torch.allclose(run(PLAIN), expected, **near), "lost momentum would not show"
    has_loss = place in list(PLACES)[:5]
    for style in (*STYLES, TwoGradients) if has_loss else STYLES:
        if (style, place) in REFUSED:
            with pytest.raises(rs.ConfigError, match="init must return every entry"):
                run(style())
        else:
            torch.testing.assert_close(run(style()), expected, **near, msg=style.__name__)


def test_compiled_steps_keep_assigned_state(traced):
    few = {"epochs": None, "steps": 1, "keep_state": True}
    assert_same_model(
        experiment(Returning(), few, execution=rs.Execution(form="compiled")), experiment(HEAVY, few)
    )


@dataclass(frozen=True)
class Displaced(parts.Optimizer):
    lr: parts.Rate
    shift_CP: torch.Tensor
    factor_C: torch.Tensor
    basis_3P: torch.Tensor

    def step(self, objective, x_CP, state, lr):
        at_CP = x_CP + self.factor_C[:, None] * self.shift_CP + self.basis_3P.sum(0)
        loss_C, grad_CP = objective.value_and_grad(at_CP)
        x_CP -= lr * grad_CP
        return loss_C


def rule_of(function):
    class Calling(parts.Rule):
        def round(self, clients, server):
            basis_3P = 0.1 * parts.streams.normal(clients.key("basis"), 3, len(server.x_P))
            return server.at(server.x_P + clients.mean(function, server.x_P, basis_3P))

    return Calling()


@pytest.mark.parametrize("form", ["stacked", "loop"])
def test_fields_are_cut_to_the_clients_that_still_train(form):
    """The server's matrix has as many rows as there are clients, and stays whole."""

    def fields(cohort):
        return 0.1 * parts.streams.normal(cohort.key("shift"), cohort.P), torch.tensor(cohort.ids_C + 1)

    def by_optimizer(cohort, x_P, basis_3P):
        return cohort.update(x_P, optimizer=Displaced(cohort.lr, *fields(cohort), basis_3P))

    def by_start(cohort, x_P, basis_3P):
        shift_CP, factor_C = fields(cohort)
        return cohort.update(x_P + factor_C[:, None] * shift_CP + basis_3P.sum(0))

    one_block = rs.Execution(form=form, block=3)
    assert_same_model(
        *(experiment(PLAIN, rule=rule_of(f), execution=one_block) for f in (by_optimizer, by_start))
    )


def test_an_optimiser_with_whole_rows_in_a_closure_gets_whole_rows():
    def enclosing(cohort, x_P, _):
        class Pulled(Assigning):
            def update(self, x_CP, grad_CP, state, lr):
                x_CP -= lr * (grad_CP + x_CP - x_P)

        return cohort.update(x_P, optimizer=Pulled())

    assert_same_model(
        experiment(PLAIN, rule=rule_of(enclosing)), experiment(PLAIN, rule=rs.rules.FedProx(1.0))
    )


def test_a_rules_optimiser_keeps_state_of_its_own_and_its_rate_is_never_ignored():
    kept = {"keep_state": True}
    heavy = lambda lr: rs.optimizers.SGD(lr, momentum=0.5)
    by_rule = lambda update: experiment(PLAIN, kept, rule=rule_of(update))
    with pytest.raises(rs.ConfigError, match=r"own SGD, whose lr 0.07 is not"):
        by_rule(lambda cohort, x_P, _: cohort.update(x_P, optimizer=heavy(0.07))).run(None)
    passed = by_rule(lambda cohort, x_P, _: cohort.update(x_P, optimizer=heavy(0.07), lr=0.07))
    assert_same_model(passed, experiment(heavy(0.07), kept))
    following = by_rule(lambda cohort, x_P, _: cohort.update(x_P, optimizer=heavy(cohort.lr)))
    assert_same_model(following, experiment(HEAVY, kept))


def test_a_server_optimiser_that_is_made_in_the_round_knows_the_layers():
    class ByLayer(Assigning):
        def update(self, x_CP, grad_CP, state, lr):
            for layer in self.layers_of(grad_CP).values():
                layer /= layer.norm()
            x_CP -= lr * grad_CP

    class Stepping(parts.Rule):
        def round(self, clients, server):
            return server.step(ByLayer(), -clients.mean(parts.local_update, server.x_P))

    assert_same_model(*(experiment(PLAIN, rule=rule) for rule in (Stepping(), rs.rules.Averaging(ByLayer()))))
