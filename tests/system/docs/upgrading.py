"""The deprecated names in the details of docs/upgrading.md give the same objects as the new ones."""

import pkgutil
import re
import warnings

from tests.system.docs import whole_text


def check(namespace, folder):
    section = whole_text("upgrading.md").split("## Deprecated names")[1].split("\n## ")[0]
    pairs = re.findall(r"^\| `(\S+)` \| `(\S+)` \|$", section, re.M)
    assert pairs
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        for names in pairs:
            old, new = (pkgutil.resolve_name(":".join(name.rsplit(".", 1))) for name in names)
            assert old is new, names
