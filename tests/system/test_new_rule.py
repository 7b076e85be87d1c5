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


STUDY = """
from raysim import Study

def test_Damped_is_in_the_study_of_all_rules():
    assert repr(Study.of_rules().variants["Damped"].rule) == "Damped(share=0.7)"
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A copy of the project with one more rule."""
    folder = tmp_path_factory.mktemp("project")
    for name in ("raysim", "tuning", "tests", "pyproject.toml"):
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, folder / name)
    (folder / "raysim/rules/damped.py").write_text(DAMPED)
    (folder / "tests/test_damped.py").write_text(STUDY)
    names = folder / "raysim/rules/__init__.py"
    text = names.read_text().replace("__all__ = [", '__all__ = [\n    "Damped",')
    names.write_text(
        text.replace("\nfrom raysim", "\nfrom raysim.rules.damped import Damped\nfrom raysim", 1)
    )
    return folder


@pytest.mark.slow
def test_laws_stacks_of_trials_and_the_study_of_all_rules_take_a_new_rule(project):
    """All laws of rules, a sweep of its own number as one stack, and its place in the study."""
    files = [
        "tests/rules/test_invariants.py",
        "tests/tuning/vectorised/test_population_options.py",
        "tests/test_damped.py",
    ]
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-k",
        "Damped",
        "-p",
        "no:cacheprovider",
        *files,
    ]
    environment = os.environ | {"PYTHONPATH": str(project)}
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-3000:]
    passed = int(done.stdout.split(" passed")[0].split()[-1])
    assert passed == 8, done.stdout[-500:]
