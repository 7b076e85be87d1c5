"""docs/methods.md lists every rule and every other name of a method, and it and README have their number."""

import re

from raysim._core.common.name_hints import normalise_name
from raysim._core.common.other_libraries_names import METHODS
from raysim._exchange.rule import Rule
from raysim._experiment import config
from raysim.rules.aliases import ALIASES
from tests.system.docs import ROOT, whole_text


def check(namespace, folder):
    page, rules = whole_text("methods.md"), config.classes(Rule)
    assert {*rules, *ALIASES} <= set(re.findall(r"`(\w+)`", page))
    assert set(map(normalise_name, METHODS)) <= set(map(normalise_name, re.findall(r"[\w-]+", page)))
    assert f"{len(rules)} rules" in page
    assert f"{len(rules)} rules" in (ROOT / "README.md").read_text(encoding="utf-8")
