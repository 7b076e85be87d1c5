"""docs/methods.md lists every rule and every other name of a method, and it and README have their number."""

import re

from raysim import spec
from raysim.core.common.name_hints import name_key
from raysim.core.common.usual_names import METHODS
from raysim.rule import Rule
from raysim.rules.aliases import ALIASES
from tests.docs import ROOT, whole_text


def check(namespace, folder):
    page, rules = whole_text("methods.md"), spec.classes(Rule)
    assert {*rules, *ALIASES} <= set(re.findall(r"`(\w+)`", page))
    assert set(map(name_key, METHODS)) <= set(map(name_key, re.findall(r"[\w-]+", page)))
    assert f"{len(rules)} rules" in page
    assert f"{len(rules)} rules" in (ROOT / "README.md").read_text(encoding="utf-8")
