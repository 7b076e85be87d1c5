"""A membership test stays below the reported ε, and exceeds it when a fault is put back."""

from dataclasses import replace

import numpy as np
import pytest

from raysim._coordinator.privacy.epsilon_validity import PrivacyGuarantee
from raysim._exchange.channel.round_ledger import RoundLedger
from raysim.privacy import GaussianMechanism
from tests.privacy import audit


def no_client_is_pushed_out(patch):
    sigma = GaussianMechanism.sigma
    patch.setattr(GaussianMechanism, "sigma", lambda self, rows, fixed_sample=False: sigma(self, rows))


def late_clients_pay_nothing(patch):
    settle = GaussianMechanism.settle
    patch.setattr(GaussianMechanism, "settle", lambda self, c: settle(self, replace(c, late_C=c.late_C[:0])))


def nothing_is_withdrawn(patch):
    patch.setattr(RoundLedger, "withdraw", lambda *_: None)


def measurements_enter_the_model(patch):
    patch.setattr(
        PrivacyGuarantee, "hides_clients", property(lambda _: False, lambda *_: None), raising=False
    )


def case(setting, seeds, fault, *marks):
    return pytest.param(setting, seeds, fault, id=setting.__name__, marks=marks)


@pytest.mark.parametrize(
    ("setting", "seeds", "fault"),
    [
        case(audit.fixed_sample, 400, no_client_is_pushed_out, pytest.mark.exhaustive),
        case(audit.late_client, 120, late_clients_pay_nothing, pytest.mark.exhaustive),
        case(audit.added_large_client, 16, nothing_is_withdrawn),
        case(audit.adaptive_clip_before, 16, nothing_is_withdrawn, pytest.mark.exhaustive),
        case(audit.kept_statistics, 16, measurements_enter_the_model, pytest.mark.exhaustive),
        case(audit.reestimated_statistics, 16, measurements_enter_the_model, pytest.mark.exhaustive),
    ],
)
def test_a_fault_is_gone_and_would_be_caught(setting, seeds, fault, monkeypatch):
    bound, reported = audit.audit(setting, seeds)
    assert np.isnan(reported) if fault is nothing_is_withdrawn else bound <= reported
    fault(monkeypatch)
    bound, reported = audit.audit(setting, seeds)
    assert bound > reported


@pytest.mark.sample(1)
@pytest.mark.parametrize("setting", [audit.poisson_sample, audit.replaced_large_client, audit.single_example])
def test_the_bound_is_below_the_reported_epsilon(setting):
    bound, reported = audit.audit(setting, 160)
    assert 0 < bound <= reported
