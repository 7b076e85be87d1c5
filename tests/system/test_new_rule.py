"""Adding a rule is one file and its name in ``raysim/rules/__init__.py``: nothing else has to know of it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
DAMPED = '''
"""Averaging that goes only part of the way."""

from dataclasses import dataclass
from typing import ClassVar

from raysim._exchange.rule import Rule


@dataclass(frozen=True)
class Damped(Rule):
    """FedAvg that goes only part of the way.

    Paper: none.

    Args:
        share: of the mean update that is taken.
    """

    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    example_fields = ({"share": 0.7},)

    share: float = 0.5

    def round(self, clients, server):
        delta_P = clients.mean(local_update, server.x_P)
        return server.at(server.x_P + self.share * delta_P)


def local_update(cohort, x_P):
    return cohort.update(x_P)
'''


SCRIPT = """
import raysim as rs
from tests.rules.every_rule import EXAMPLES
from tests.support.experiments import digits

assert EXAMPLES["Damped"][0] == rs.rules.Damped(share=0.7), "the common tests of rules lack it"
assert rs.Study.of_rules().variants["Damped"].rule == rs.rules.Damped(share=0.7)
simulation = rs.Simulation.from_yaml(digits(rounds=2).to_yaml(), ["rule=Damped"])
sweep = rs.tuning.sweep(simulation, {"rule.share": [0.01, 1.0]}, metric="loss", folder=None)
assert sweep.best().rule == rs.rules.Damped(share=1.0)
"""


@pytest.mark.slow
def test_files_sweeps_the_study_of_all_rules_and_the_common_tests_take_a_new_rule(tmp_path):
    for name in ("raysim", "tuning"):
        shutil.copytree(ROOT / name, tmp_path / name)
    (tmp_path / "raysim/rules/damped.py").write_text(DAMPED)
    names = tmp_path / "raysim/rules/__init__.py"
    text = names.read_text().replace("__all__ = [", '__all__ = [\n    "Damped",')
    names.write_text(
        text.replace("\nfrom raysim", "\nfrom raysim.rules.damped import Damped\nfrom raysim", 1)
    )
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)])}
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-3000:]
