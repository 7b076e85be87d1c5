"""Functions that users' own probes import."""

from raysim.probes import replay


def test_names_of_earlier_releases():
    assert replay.meaningful({"drift": 1, "lipschitz": float("nan")}) == {"drift": 1.0}
    assert (replay.looked, replay.shipped) == (replay.cohort_mean, replay.rule_and_server_as_shared)
