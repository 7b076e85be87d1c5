"""What schedulers hear of trials, and what reaches a trial that takes over another's model. No Ray runs."""

import functools
import json

import pytest
import torch
from torch.nn import functional as F
from torch.optim import lr_scheduler

import raysim as rs
from raysim._coordinator.incremental_run import IncrementalRun
from tests.tuning.parts import LR, defined, tiny
from tests.tuning.ray_tune.trials import decisions, judged, order_of_trials, results


@pytest.mark.slow
@pytest.mark.parametrize(
    ("every", "reports", "rounds"), [(3, 20, [3, 6, 9]), (3, 3, [6, 9]), (5, 6, [5, 10]), (12, 20, [])]
)
def test_a_value_is_that_of_its_own_round(every, reports, rounds):
    personal = tiny(keep=["*bias"], evaluation=rs.Evaluation(test=0.2, every=every), rounds=12)
    steps = results(defined({LR: [0.1]}, personal, scheduler="asha", reports=reports))
    single = personal.run(None).metrics.set_index("round")["client_loss"]
    assert judged(steps[-1]) == pytest.approx(single[rounds].to_dict())
    assert [step["round"] for step in steps if step["round"] in judged(step)] == rounds


def test_configurations_that_evaluate_differently_are_judged_in_the_same_rounds():
    definition = defined({"evaluate_every": [2, 3]}, tiny(rounds=14), scheduler="median")
    assert [list(judged(results(definition, number)[-1])) for number in (0, 1)] == [[6, 12]] * 2


def test_finished_seeds_are_not_trained_again():
    definition = defined({LR: [0.1]}, tiny(rounds=4), scheduler="asha", seeds=2)
    rows = tiny(rounds=4).run(None).metrics.to_dict("records")
    marked = [row | {"loss": row["loss"] + 2} for row in rows]
    whole, partly = results(definition), results(definition, begun={json.dumps({LR: 0.1}): {0: marked}})
    assert [step["objective"] for step in partly] == pytest.approx([step["objective"] + 1 for step in whole])


def test_a_trial_that_continues_from_a_checkpoint_does_not_raise_the_bar_of_earlier_rounds():
    definition = defined({LR: [0.1]}, tiny(rounds=9), scheduler="asha")
    resumed, better, worse = [-5.0, -4.0, -3.0, 2.0, 1.0], [4.9, 3.9, 2.9], [5.1]
    assert decisions(definition, resumed, better, worse) == [["CONTINUE"] * 2, ["CONTINUE"] * 3, ["STOP"]]


def test_a_grid_is_tried_in_a_seeded_random_order_and_ended_trials_first():
    order = functools.partial(order_of_trials, LR)
    rates = [i / 10 for i in range(1, 10)]
    assert order(rates) == rates
    shuffled = order(rates, scheduler="asha")
    assert shuffled == order(rates[::-1], scheduler="asha") != order(rates, scheduler="asha", seed=1)
    assert shuffled not in (rates, rates[::-1])
    assert order(rates, ["4/0"], scheduler="asha")[0] == 0.5


# ---- values that pbt changes -----------------------------------------------------------------------------------------


def with_decay(params, lr=0.1, decay=0.0):
    return torch.optim.SGD(params, lr, weight_decay=decay)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("optimizer", "gamma", "change", "factors", "settings"),
    [
        (torch.optim.SGD, None, {"optimizer.momentum": 0.5}, (1, 1), {"momentum": 0.5}),
        (torch.optim.Adam, None, {"optimizer.betas": [0.5, 0.9]}, (1, 1), {"betas": (0.5, 0.9)}),
        (with_decay, None, {"optimizer.decay": 0.5}, (1, 1), {"weight_decay": 0.5}),
        (torch.optim.Adam, 0.5, {"optimizer.lr": 0.3}, (3 * 0.5**2, 3 * 0.5**3), {}),
        (torch.optim.Adam, 0.5, {"scheduler.gamma": 0.9}, (0.9**2, 0.9**3), {}),
    ],
)
def test_a_kept_torch_optimiser_takes_new_values(optimizer, gamma, change, factors, settings, tmp_path):
    """Against a plain loop on full batches, whose settings change after two steps."""
    scheduler = gamma and functools.partial(lr_scheduler.ExponentialLR, gamma=gamma)
    local = rs.Local(functools.partial(optimizer, lr=0.1), steps=2, scheduler=scheduler, keep_state=True)
    first = tiny(local=local, partition=rs.partitions.IID(1), rounds=2)
    donor, run = (
        IncrementalRun(first),
        IncrementalRun(first.replaced({f"local.{k}": v for k, v in change.items()})),
    )
    donor.advance(1)
    donor.save(tmp_path)
    run.load(tmp_path)
    x_P = run.advance(1).server.x_P
    donor.close()
    run.close()

    model, data = first.initial_model(), first.load()[0]
    plain = optimizer(model.parameters(), lr=0.1)
    for step, factor in enumerate((1, gamma or 1, *factors)):
        plain.param_groups[0].update({"lr": 0.1 * factor} | (settings if step >= 2 else {}))
        plain.zero_grad()
        F.cross_entropy(model(torch.from_numpy(data.x_train)), torch.from_numpy(data.y_train)).backward()
        plain.step()
    assert torch.allclose(x_P, torch.nn.utils.parameters_to_vector(model.parameters()), atol=1e-4)
