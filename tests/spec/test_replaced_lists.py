"""A list of parts may be given as a tuple, also beside a dotted path."""

import raysim as rs
from tests.experiments import digits


def test_a_tuple_of_parts_is_a_list_and_not_one_entry():
    uplink = (rs.privacy.Clip(1.0), rs.compressors.TopK(0.1))
    changed = digits().replaced({"uplink": uplink, "local.optimizer.lr": 0.5})
    assert (changed.uplink, changed.local.optimizer.lr) == (uplink, 0.5)
    assert changed.replaced({"uplink": ()}).uplink == ()
