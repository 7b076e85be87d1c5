"""Compares the stored records of the user's code, and names what has changed.

A record is a fingerprint and then a digest for each thing that the code uses::

    training.train code:77b2e0c1a9d34f56 uses:helpers.decay=1f0c9a2b,os.environ.DECAY=5e8d1c07,training.train=90ab3c1d

Releases up to format 8 stored the fingerprint alone.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from pathlib import Path

ACCEPT = "RAYSIM_ACCEPT"
"""The environment variable that lists, with commas, the names whose changes do not count."""
ENVIRONMENT = "os.environ."
_RECORD = re.compile(r"code:(?P<code>[0-9a-f]{16})\s+uses:(?P<uses>[\w.=,]*)")
_ONLY_FINGERPRINTS = ContextVar("only fingerprints", default=False)
_SHOWN = 4  # names in a message


def format_code_record(fingerprint: str, uses: Mapping[str, str]) -> str:
    """Return a record. Code that uses nothing of the user's has its fingerprint alone."""
    entries = ",".join(f"{name}={digest}" for name, digest in sorted(uses.items()))
    return f"{fingerprint} uses:{entries}" if uses else fingerprint


def has_dependency_digests(text: str) -> bool:
    """Return whether a text holds a record with more than a fingerprint."""
    return _RECORD.search(text) is not None


def strip_dependency_digests(text: str) -> str:
    """Return a text with its records as releases up to format 8 wrote them."""
    return _RECORD.sub(r"code:\g<code>", text)


def strip_accepted_changes(text: str) -> str:
    """Return a text whose records lack what the user has accepted, and their fingerprints, which cover that too."""
    accepted = _accepted_change_names()
    if not accepted:
        return text
    kept = lambda uses: (entry for entry in uses.split(",") if entry.partition("=")[0] not in accepted)
    return _RECORD.sub(lambda match: f"code:{'0' * 16} uses:{','.join(kept(match['uses']))}", text)


@contextlib.contextmanager
def compare_fingerprints_only() -> Iterator[None]:
    """Within the context, ``is_same_code_record`` compares only the fingerprints of records."""
    token = _ONLY_FINGERPRINTS.set(True)
    try:
        yield
    finally:
        _ONLY_FINGERPRINTS.reset(token)


def is_same_code_record(recorded: str, current: str) -> bool:
    """Return whether a stored text with records or fingerprints agrees with a new one.

    Early releases covered less of a function and wrote ``mine.net 77b2e0...`` without ``code:``. Their digests are
    not compared. Nor did they record the names of clients.
    """
    recorded = " ".join(recorded.split())
    recorded = (
        strip_dependency_digests(recorded) if _ONLY_FINGERPRINTS.get() else strip_accepted_changes(recorded)
    )
    current = " ".join(current.split())
    current = (
        strip_accepted_changes(current)
        if has_dependency_digests(recorded)
        else strip_dependency_digests(current)
    )
    if " names:" not in recorded:
        current = re.sub(" names:[0-9a-f]{16}", "", current)
    earlier = re.sub("code:[0-9a-f]{16}", "[0-9a-f]{16}", re.escape(current))
    return recorded == current or re.fullmatch(earlier, recorded) is not None


def changed_dependency_names(recorded: str, current: str) -> list[str]:
    """Return the names whose digests differ between two records; none if one has only a fingerprint."""
    matches = [_RECORD.search(strip_accepted_changes(text)) for text in (recorded, current)]
    if not all(matches):
        return []
    was, now = (dict(re.findall(r"([\w.]+)=(\w+)", match["uses"])) for match in matches if match)
    differing = {name for name, _ in was.items() ^ now.items()}
    return sorted(differing, key=lambda name: (name not in was or name not in now, name))


def describe_code_changes(recorded: str, current: str) -> str:
    """Return the end of a sentence on changed code: what has changed, and how to accept it. It may be empty."""
    names = changed_dependency_names(recorded, current)
    if not names:
        return ""
    more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
    accepted = ",".join([*sorted(_accepted_change_names()), *names])
    return (
        f": {', '.join(map(_describe_dependency, names[:_SHOWN]))}{more} (if that affects no result, "
        "set the environment "
        f"variable {ACCEPT}={accepted})"
    )


def _accepted_change_names() -> set[str]:
    return set(os.environ.get(ACCEPT, "").replace(",", " ").split())


def _describe_dependency(name: str) -> str:
    if name.startswith(ENVIRONMENT):
        return f"the environment variable {name.removeprefix(ENVIRONMENT)}"
    module = sys.modules.get(name) or sys.modules.get(name.rpartition(".")[0])
    file = getattr(module, "__file__", None)
    if not file:
        return name
    is_near = Path(file).is_relative_to(Path.cwd())
    return f"{name} in {os.path.relpath(file) if is_near else file}"
