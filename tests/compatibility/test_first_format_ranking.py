"""A sweep of format 1 on arrays stored no block ``sweep``. Only the comment in its best.yaml says how it ranked."""

import raysim as rs
from tests.compatibility.archives import unpack


def test_a_sweep_that_ranked_by_the_last_round_still_does(tmp_path):
    unpack("sweeps/d55aaed", tmp_path)
    verdict = "Best of 2 configurations by final test loss: lr=0.1, with 0.7614."
    assert verdict in str(rs.read_report(tmp_path / "sweeps/python"))
