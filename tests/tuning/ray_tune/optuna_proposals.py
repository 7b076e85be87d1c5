"""The search of a sweep with ``search="optuna"``, driven without Ray Tune."""

import pytest

pytest.importorskip("optuna")
from tuning.ray_tune.optuna_search import OptunaProposals
from tuning.search.staged_search import StagedSearch


def optuna_search(definition, known=(), incomplete=()):
    """A searcher that knows these pairs of a configuration and its value, and those that lack seeds."""
    return OptunaProposals(definition, list(known), list(incomplete))


def proposals(search, most, objective=lambda point: 0.0):
    """Its next configurations, each of which ends with the objective's value."""
    points = []
    while len(points) < most and (config := search.suggest(f"t{len(points)}")) != search.FINISHED:
        search.on_trial_complete(f"t{len(points)}", {"objective": objective(config["point"])})
        points.append(config["point"])
    return points


def runs_announced(definition):
    """The number of runs towards which the sweep counts."""
    return StagedSearch(definition).total
