"""A membership test stays below the reported ε, and exceeds it when a fault is put back."""

import numpy as np
import pytest

from raysim._coordinator.privacy.epsilon_validity import PrivacyGuarantee
from raysim._exchange.channel.round_ledger import RoundLedger
from tests.privacy import audit

pytestmark = pytest.mark.slow


def nothing_is_withdrawn(patch):
    patch.setattr(RoundLedger, "withdraw", lambda *_: None)


def measurements_enter_the_model(patch):
    patch.setattr(
        PrivacyGuarantee, "hides_clients", property(lambda _: False, lambda *_: None), raising=False
    )


@pytest.mark.parametrize(
    ("setting", "fault"),
    [(audit.added_large_client, nothing_is_withdrawn), (audit.kept_statistics, measurements_enter_the_model)],
)
def test_a_fault_is_gone_and_would_be_caught(setting, fault, monkeypatch):
    bound, reported = audit.audit(setting, 16)
    assert np.isnan(reported) if fault is nothing_is_withdrawn else bound <= reported
    fault(monkeypatch)
    bound, reported = audit.audit(setting, 16)
    assert bound > reported


@pytest.mark.parametrize("setting", [audit.poisson_sample, audit.replaced_large_client, audit.single_example])
def test_the_bound_is_below_the_reported_epsilon(setting):
    bound, reported = audit.audit(setting, 160)
    assert 0 < bound <= reported
