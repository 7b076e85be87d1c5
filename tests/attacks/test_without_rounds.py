"""Attacks that observe honest clients, with rules that do not wait for a round."""

import pytest

import raysim as rs
from tests.support.personal_models import few

a, r = rs.attacks, rs.rules


@pytest.mark.parametrize("attack", [a.Mimic, a.InnerProduct, a.LittleIsEnough])
def test_they_warn(attack):
    with pytest.warns(UserWarning, match=attack.__name__):
        few(r.FedBuff(buffer=2), uplink=(attack(hostile=0.2),))
    few(r.FedBuff(buffer=2), uplink=(a.SignFlip(hostile=0.2),))
