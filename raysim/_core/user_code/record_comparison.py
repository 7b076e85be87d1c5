"""Compares the stored records of the user's code, and names what has changed.

A record is a fingerprint and then a digest for each thing that the code uses::

    training.train code:77b2e0c1a9d34f56 uses:training.args=1f0c9a2b,training.args/wd=5e8d1c07,training.train=90ab3c1d

An entry with a slash is a part of the entry before the slash. Releases up to format 9 stored no parts, and those up to
format 8 the fingerprint alone. Two records are compared by the smallest things that both have.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextvars import ContextVar
from pathlib import Path

ACCEPT = "RAYSIM_ACCEPT"
"""The environment variable that lists, with commas, the names whose changes do not count."""
REPLAY = "RAYSIM_REPLAY"
"""The environment variable with the seconds that repeating stored rounds may take; 0 goes by the record alone."""
ENVIRONMENT = "os.environ."
_RECORD = re.compile(r"code:(?P<code>[0-9a-f]{16})\s+uses:(?P<uses>[\w.=,/]*)")
_ONLY_FINGERPRINTS = ContextVar("only fingerprints", default=False)
_SHOWN = 4  # names in a message

Pair = tuple[str, str]
"""A stored text with records, and today's."""


def format_code_record(fingerprint: str, uses: Mapping[str, str]) -> str:
    """Return a record. Code that uses nothing of the user's has its fingerprint alone."""
    return f"{fingerprint} uses:{_join_entries(uses)}" if uses else fingerprint


def has_dependency_digests(text: str) -> bool:
    """Return whether a text holds a record with more than a fingerprint."""
    return _RECORD.search(text) is not None


def list_records(text: str) -> list[str]:
    """Return the records in a text, from their fingerprints on."""
    return [match[0] for match in _RECORD.finditer(text)]


def list_entries(text: str) -> list[str]:
    """Return the entries of all records in a text, each as "NAME=DIGEST"."""
    return [entry for match in _RECORD.finditer(text) for entry in match["uses"].split(",") if "=" in entry]


def strip_dependency_digests(text: str) -> str:
    """Return a text with its records as releases up to format 8 wrote them."""
    return _RECORD.sub(r"code:\g<code>", text)


def strip_inner_entries(text: str) -> str:
    """Return a text with its records as format 9 wrote them."""
    return _RECORD.sub(lambda match: re.sub(r",[\w.]+/[\w./]*=\w+", "", match[0]), text)


def strip_accepted_changes(text: str) -> str:
    """Return a text that stays the same while only accepted entries change."""
    if not _accepted_names():
        return strip_inner_entries(text)

    def strip(match: re.Match[str]) -> str:
        entries = _parse_entries(match)
        wholes = _wholes(entries)
        kept = {n: digest for n, digest in entries.items() if n not in wholes and not is_accepted(n, digest)}
        return f"uses:{_join_entries(kept)}"

    return _RECORD.sub(strip, text)


def replace_records(text: str, records: Mapping[str, str]) -> str:
    """Return a text in which each key of ``records`` has become its value, wherever a line breaks in it."""
    for was, now in records.items():
        pattern = r"\s+".join(map(re.escape, was[was.rfind("code:") :].split()))
        text = re.sub(rf"{pattern}(?![\w.=/]|\s+uses:)", now[now.rfind("code:") :], text)
    return text


@contextlib.contextmanager
def compare_fingerprints_only() -> Iterator[None]:
    """Within the context, records with the same fingerprint are the same, whatever else they cover."""
    token = _ONLY_FINGERPRINTS.set(True)
    try:
        yield
    finally:
        _ONLY_FINGERPRINTS.reset(token)


def is_same_code_record(recorded: str, current: str) -> bool:
    """Return whether a stored text with a record or a fingerprint agrees with a new one.

    Early releases covered less of a function and wrote ``mine.net 77b2e0...`` without ``code:``. Their digests are
    not compared. Nor did they record the names of clients.
    """
    recorded, current = (" ".join(text.split()) for text in (recorded, current))
    if has_dependency_digests(recorded) and has_dependency_digests(current):
        # A fingerprint also covers the project's folder and the caches of libraries.
        if _RECORD.sub("", recorded) == _RECORD.sub("", current) and not _changed_entries(
            [(recorded, current)]
        ):
            return True
        if not _ONLY_FINGERPRINTS.get():
            return False
    recorded, current = map(strip_dependency_digests, (recorded, current))
    if " names:" not in recorded:
        current = re.sub(" names:[0-9a-f]{16}", "", current)
    earlier = re.sub("code:[0-9a-f]{16}", "[0-9a-f]{16}", re.escape(current))
    return recorded == current or re.fullmatch(earlier, recorded) is not None


def is_accepted(name: str, digest: str = "") -> bool:
    """Return whether the user accepts this version of an entry, all its versions, or all of what it is a part of."""
    words = name.split("/")
    names = {".".join(words[:end]) for end in range(1, len(words) + 1)} | {".".join([*words, digest])}
    return not names.isdisjoint(_accepted_names())


def name_changed_entries(pairs: Iterable[Pair]) -> str:
    """Return the first entries that differ, each with its file; "" if a record has only a fingerprint."""
    names = list(_changed_entries(pairs))
    more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
    return ", ".join(map(_describe_entry, names[:_SHOWN])) + more


def name_for_accepting(pairs: Iterable[Pair]) -> list[str]:
    """Return the names that accept the entries that differ: a variable with any value, and code only as it is now."""
    return [
        ".".join(filter(None, [*name.split("/"), "" if _is_variable(name) else digest]))
        for name, digest in _changed_entries(pairs).items()
    ]


def format_accept_setting(names: Iterable[str]) -> str:
    """Return the assignment of the environment variable that accepts these names too."""
    return f"{ACCEPT}={','.join(dict.fromkeys([*sorted(_accepted_names()), *names]))}"


def _changed_entries(pairs: Iterable[Pair]) -> dict[str, str]:
    """Return today's digests of the entries that differ and are not accepted; "" for those that are gone."""
    changed = {}
    for matches in (list(map(_RECORD.search, map(str, pair))) for pair in pairs):
        was, now = (_parse_entries(match) if match and all(matches) else {} for match in matches)
        divided = _wholes(was) & _wholes(now)
        differing = {name for name, _ in was.items() ^ now.items()} - divided
        for name in sorted(differing, key=lambda name: (name not in was or name not in now, name)):
            whole = name.rpartition("/")[0]
            if (not whole or whole in divided) and not is_accepted(name, now.get(name, "")):
                changed[name] = now.get(name, "")
    return changed


def _parse_entries(match: re.Match[str]) -> dict[str, str]:
    return dict(re.findall(r"([\w./]+)=(\w+)", match["uses"]))


def _join_entries(entries: Mapping[str, str]) -> str:
    return ",".join(f"{name}={digest}" for name, digest in sorted(entries.items()))


def _wholes(names: Iterable[str]) -> set[str]:
    """Return the entries that have parts."""
    return {name.rpartition("/")[0] for name in names}


def _accepted_names() -> set[str]:
    return set(os.environ.get(ACCEPT, "").replace(",", " ").split())


def _split_module(name: str) -> tuple[dict[str, object], str]:
    """Return the variables of the module in which an entry is, and the entry's first word within it."""
    words = re.split(r"[./]", name)
    for end in range(len(words), 0, -1):
        if module := sys.modules.get(".".join(words[:end])):
            return vars(module), "".join(words[end : end + 1])
    return {}, ""


def _is_variable(name: str) -> bool:
    space, first = _split_module(name)
    is_setting = name.startswith((ENVIRONMENT, "attributes/", "sys.argv"))
    return is_setting or (first in space and not callable(space[first]))


def _describe_entry(name: str) -> str:
    if name.startswith(ENVIRONMENT):
        return f"the environment variable {name.removeprefix(ENVIRONMENT)}"
    file = _split_module(name)[0].get("__file__")
    name = name.replace("/", ".").removeprefix("attributes.")
    if not isinstance(file, str):
        return name
    is_near = Path(file).is_relative_to(Path.cwd())
    return f"{name} in {os.path.relpath(file) if is_near else file}"
