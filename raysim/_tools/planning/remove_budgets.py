"""Removes stop rules and privacy budgets from an experiment, so that they cannot end a timing or dry run."""

from __future__ import annotations

from dataclasses import replace

from raysim._experiment.simulation import Simulation


def without_budgets(simulation: Simulation) -> Simulation:
    """Return an experiment without stop rules, and without the budget of ``Local.privacy``."""
    local = simulation.local
    privacy = simulation.local.privacy
    if privacy is not None and privacy.epsilon is not None:  # any noise takes the same time
        local = replace(
            local, privacy=replace(privacy, noise_multiplier=privacy.noise_multiplier or 1.0, epsilon=None)
        )
    return simulation.replaced(local=local, stop=())
