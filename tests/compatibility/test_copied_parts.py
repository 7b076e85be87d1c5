"""Parts that users copied from a release into files of their own still import, and rules among them still train.

``parts-COMMIT.tar.gz`` is the ``git archive`` of a release's folders of parts.
"""

import sys
import tarfile
import types
import warnings
from dataclasses import fields, replace
from pathlib import Path

import pytest
import torch

from raysim._core.interfaces import Rule
from tests.rules.test_invariants import EXAMPLES, FEW
from tests.support.experiments import digits
from tests.support.invariants import local_for

HERE = Path(__file__).parent
pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")
RELEASES = [
    "d55aaed",
    "0a81547",
    "2910da0",
    "210cbca3",
    "81c7064e",
    "7c846e47",
    "19c3fe13",
    "875deda4",
    "b065dd64",
]
CORRECTED = {("d55aaed", "MajorityVote")}  # votes on numbers that are exactly zero


def copied(release):
    """Modules with the text of each part's file in a release, by the file's place in it."""
    found = {}
    with tarfile.open(HERE / f"parts-{release}.tar.gz") as archive:
        for member in archive:
            if member.name.endswith(".py") and not member.name.endswith("__init__.py"):
                module = types.ModuleType("copied_" + member.name[:-3].replace("/", "_"))
                module.__file__ = f"{module.__name__}.py"
                sys.modules[module.__name__] = module  # where dataclasses look for their annotations
                exec(compile(archive.extractfile(member).read(), member.name, "exec"), module.__dict__)
                found[member.name] = module
    return found


@pytest.mark.parametrize("release", RELEASES)
def test_copied_parts_import(release):
    """Quick and never sampled, since any move of a name can break it."""
    assert len(copied(release)) > 20


@pytest.mark.sample(1)
@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_copied_rules_train_as_those_of_raysim(release):
    rules = {}
    for module in copied(release).values():
        rules |= {
            n: c for n, c in vars(module).items() if isinstance(c, type) and c.__module__ == module.__name__
        }
    tried = []
    for rule in (many[0] for many in EXAMPLES.values()):
        mine = rules.get(type(rule).__name__)
        if (
            mine is None
            or not issubclass(mine, Rule)
            or not rule.waits
            or (release, type(rule).__name__) in CORRECTED
        ):
            continue
        sim = digits(data=FEW, rule=rule, local=local_for(rule), rounds=1, cohort=None)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            own = replace(sim, rule=mine(**{f.name: getattr(rule, f.name) for f in fields(mine)}))
            assert torch.allclose(own.run(None).x_P, sim.run(None).x_P, atol=1e-5), rule
        tried.append(mine)
    assert len(tried) > 20
