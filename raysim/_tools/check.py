"""``raysim.check``: tests the invariants of raysim's components on an experiment with user-defined ones."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from raysim._coordinator.invariants.check_invariants import Finding, check_invariants, own_parts
from raysim._coordinator.invariants.definitions import INVARIANTS, describe_error
from raysim._coordinator.invariants.small_experiment import (
    SmallExperiment,
    snapshot_user_variables,
    suppress_side_effects,
)
from raysim._core.plugin import ConfigError, shown
from raysim._experiment.simulation import Simulation
from raysim._tools.doctor.diagnosis import Diagnosis
from raysim._tools.tuning_modules import compare_with_single_runs, default_ranges


@dataclass(frozen=True, repr=False)
class CheckReport:
    """The result of ``check``. It is true if no invariant is broken, unless none could be tried.

    Args:
        findings: one for each invariant.
        warnings: those of the experiment's rounds.
    """

    findings: tuple[Finding, ...]
    warnings: tuple[str, ...]

    @property
    def broken(self) -> list[Finding]:
        """The findings of the invariants that are broken."""
        return [finding for finding in self.findings if finding.status == "broken"]

    @property
    def obstacle(self) -> str:
        """Why no invariant could be tried, such as a run that diverges; "" if one was."""
        is_tried = any(finding.status != "not tried" for finding in self.findings)
        return "" if is_tried else next((finding.evidence for finding in self.findings), "all are skipped")

    def __bool__(self) -> bool:
        return not self.broken and not self.obstacle

    def __repr__(self) -> str:
        return "\n".join([*map(str, self.findings), *(f"Warning: {text}" for text in self.warnings)])


def check(simulation: Simulation, *, skip: Collection[str] = (), raises: bool = True) -> CheckReport:
    """Check that an experiment's custom components keep the invariants of the built-in ones.

    A copy with six clients, a few examples each and four rounds runs in several ways that must agree. It runs on the
    CPU of this process, and what it does to your variables and random generators is undone. If state seems dropped, but
    the copy does not reach every line of your functions, ``writing`` is not tried, and the report names the line.

    Args:
        simulation: the experiment.
        skip: names of invariants that the method breaks on purpose.
        raises: if False, broken invariants are only reported.

    Returns:
        A report to print. Its lists ``findings`` and ``broken`` have ``law``, ``status``, ``part``, ``evidence`` and
        ``cure``, and ``warnings`` has those of the rounds.

    Raises:
        ConfigError: an invariant is broken, or none could be tried. The message names the invariant, the component and
            the cure.
    """
    if not isinstance(simulation, Simulation):
        raise ConfigError(
            f"raysim.check needs a Simulation that has your component in it, got {shown(simulation)}."
        )
    invariants = INVARIANTS | {"vectorising": compare_with_single_runs.check_vectorised_invariant}
    skipped = {skip} if isinstance(skip, str) else set(skip)
    if unknown := skipped - invariants.keys():
        raise ConfigError(
            f"raysim.check has no invariant {shown(unknown.pop())} to skip. It has {', '.join(invariants)}."
        )
    default_ranges.declared_spaces(simulation)  # refuses a wrong tuned_fields
    variables = snapshot_user_variables([simulation])
    with suppress_side_effects(variables):
        specimen = SmallExperiment.with_original_local_steps(simulation, variables)
        findings = tuple(
            check_invariants(
                specimen, {name: invariant for name, invariant in invariants.items() if name not in skipped}
            )
        )
    report = CheckReport(findings, tuple(specimen.warnings))
    if raises and report.obstacle:
        raise ConfigError(
            f"raysim.check could try no invariant: {report.obstacle}. If a run has values that are not finite, look "
            "for a division by zero in its first round, or lower the learning rate."
        )
    if raises and not report:
        raise ConfigError("\n".join(map(str, report.broken)))
    return report


def check_for_doctor(simulation: Simulation) -> list[Diagnosis]:
    """Return the result of ``check`` for ``raysim doctor``; nothing if all parts are raysim's."""
    if not own_parts(simulation):
        return []
    try:
        report = check(simulation, raises=False)
    except Exception as error:  # of the user's code
        return [
            Diagnosis(
                "problem", "custom components", describe_error(error), "raysim run shows the traceback."
            )
        ]
    held = ", ".join(finding.law for finding in report.findings if finding.status == "holds")
    first = Diagnosis("ok", "custom components", f"these invariants hold: {held}")
    return [
        first if held else Diagnosis("warning", "custom components", report.findings[-1].evidence),
        *(
            Diagnosis("problem", f"invariant of {f.law}", f"{f.part}: {f.evidence}", f.cure)
            for f in report.broken
        ),
        *(Diagnosis("warning", "custom components", text) for text in report.warnings),
    ]
