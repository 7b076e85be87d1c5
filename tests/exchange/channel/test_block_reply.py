"""The clients' half of an exchange: the order of its steps, and what hosts are sent."""

import pytest
import torch
from torch import nn

import raysim as rs
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._exchange.channel.requests_and_replies import Exchange
from tests.support.experiments import digits
from tests.support.workers import Hosts


def update(cohort, x_P):
    return cohort.update(x_P)


def test_hosts_are_sent_the_rules_own_function_and_values():
    clip = rs.privacy.AdaptiveClip(1.0)
    run = start_standalone_coordinator(digits(uplink=(clip,), record="clients"))
    clients, x_P, sign = run.clients(), run.server.x_P, rs.compressors.Sign()
    request = clients.asked(Exchange(update, (x_P,), clients.plan), sign, sends=True)
    assert (request.function, request.shared, request.name, request.record) == (
        update,
        (x_P,),
        "update",
        "rows",
    )
    assert [stage.transform for stage in request.uplink] == [clip, sign]
    announced = [*request.uplink[0].known.values()]
    assert announced
    doubled = request.with_values(None if value is None else 2 * value for value in request.values)
    assert torch.equal(doubled.shared[0], 2 * x_P)
    assert [*doubled.uplink[0].known.values()] == [2 * value for value in announced]


def test_a_rule_gets_one_answer_from_any_number_of_hosts():
    run = start_standalone_coordinator(digits(execution=rs.Execution(block=2)))
    answers = []
    for fleet in (run.worker_group, Hosts(run.prepared.setup, 3)):
        run.rounds.worker_group = fleet
        clients = run.clients()
        answers += clients.exchange(Exchange(update, (run.server.x_P,), clients.plan, "sum"))
    one, three = answers
    assert torch.equal(one.parts[0], three.parts[0])
    assert (one.reports["train_loss"] == three.reports["train_loss"]).all()


def test_a_keyword_weight_C_of_another_meaning_is_explained():
    def scaled(cohort, x_P, *, weight_C=None):
        return cohort.update(x_P)

    run = start_standalone_coordinator(digits())
    with pytest.raises(rs.ConfigError, match=r"scaled has the keyword weight_C.*another name"):
        run.clients().mean(scaled, run.server.x_P)


def test_a_failure_on_delivery_names_its_client():
    def refusing(cohort, x_P):
        cohort.on_delivery(lambda parts: 1 / int(last not in cohort.ids_C))
        return cohort.update(x_P)

    run = start_standalone_coordinator(digits())
    clients = run.clients()
    last = clients.ids[-1]
    with pytest.raises(rs.ClientError, match=f"ZeroDivisionError for client {last} in round 0"):
        clients.mean(refusing, run.server.x_P)


def normalised():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 6), nn.BatchNorm1d(6), nn.Linear(6, 10))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*batch of one example")
@pytest.mark.parametrize("keep", [(), ("3.*",), ("2.*",)])
@pytest.mark.parametrize("method", ["update", "gradient"])
def test_weights_give_the_sum_of_the_rows_in_every_layout(method, keep):
    def both(cohort, x_P):
        weight_C = torch.linspace(0.5, 1.5, len(cohort))
        if method == "gradient":
            expected_P = weight_C @ cohort.gradient(x_P)
        else:  # training changes the layers that clients keep, so use a second Cohort
            expected_P = weight_C @ type(cohort)(cohort.worker, cohort.plan, 0, len(cohort), True).update(x_P)
        torch.testing.assert_close(getattr(cohort, method)(x_P, weight_C=weight_C), expected_P)
        assert sum(map(torch.numel, cohort.split(expected_P).values())) == cohort.P == len(x_P)
        seen.append(len(cohort))

    run = start_standalone_coordinator(
        digits(model=rs.models.Custom(normalised), keep=keep, execution=rs.Execution(block=64))
    )
    clients, seen = run.clients(), []
    clients.exchange(Exchange(both, (run.server.x_P,), clients.plan, "none", measure=True))
    assert seen == [clients.number]
