"""What the examples of a page need and show. For ``docs/PAGE.md``, the module ``PAGE.py`` in this folder may have

- ``prepare(folder)``, which makes the files that the examples read;
- ``check(namespace, folder)``, which asserts what the page says of their results;
- ``MARKS``, a list of pytest's marks for the page's examples, such as ``slow``.

``tests/system/test_pages.py`` calls them, in the folder. ``further/PAGE.txt`` continues the page's examples with
those of rare cases, which a release has documented and the guide has no room for. The functions here read a page.
"""

import re
import textwrap
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
DOCS = ROOT / "docs"

_FENCED = re.compile(r"^( *<!-- not run: [^\n]+ -->\n)? *```(\w*)\n(.*?)^ *```$", re.S | re.M)


class Block(NamedTuple):
    language: str
    code: str
    line: int  # of the page, on which the code begins
    runs: bool  # it has no `<!-- not run: REASON -->` above it

    @property
    def file(self):
        """The name in a first line such as ``# study.yaml`` or ``# parts.py``, or None."""
        named = re.match(r"# ([\w-]+\.(?:yaml|py))\n", self.code)
        return named and named[1]


def with_further(page):
    """The files of a page of the guide, such as ``data.md``: itself and, if it has any, its further examples."""
    further = (ROOT / "tests/system/docs/further" / page).with_suffix(".txt")
    return [file for file in (DOCS / page, further) if file.exists()]


def whole_text(page):
    """The text of a page of the guide, followed by its further examples."""
    return "\n".join(file.read_text(encoding="utf-8") for file in with_further(page))


def blocks(text, language=None):
    """The blocks of code in a page's text, in order."""
    return [
        Block(found[2], textwrap.dedent(found[3]), text.count("\n", 0, found.start(3)) + 1, not found[1])
        for found in _FENCED.finditer(text)
        if language in (None, found[2])
    ]


def prose(text):
    """A page's text without its blocks of code."""
    return _FENCED.sub("", text)


def commands(text):
    """Every whole call of raysim's, in blocks of code and in sentences."""
    lines = [line for block in blocks(text, "sh") for line in block.code.replace("\\\n", " ").splitlines()]
    lines += [line.replace("\n", " ") for line in re.findall(r"`(raysim\s[^`]*)`", prose(text))]
    lines += re.findall(r"^#   (raysim .+?)(?:   .*)?$", text, re.M)  # above an example's YAML
    for line in lines:
        for call in re.split(r"\s+#", line.replace(".venv/bin/", ""))[0].split("&&"):
            whole = len(call.split()) > 2 and not any(mark in call for mark in (" [", "...", "|", "\\"))
            if call.strip().startswith("raysim ") and whole:  # others speak of a command
                yield call.strip()
