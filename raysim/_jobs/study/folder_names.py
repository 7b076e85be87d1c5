"""Names the folders of variants. A label only suggests a name, and the folder keeps it when the label changes."""

from __future__ import annotations

import collections
import hashlib
import itertools
import re
import unicodedata
from collections.abc import Callable, Collection, Mapping


def folder_names_by_label(labels: Collection[str]) -> dict[str, str]:
    """Return a name for each label. Where labels suggest the same one, all but the plainest get a digest too."""
    names = {label: suggest_folder_name(label) for label in labels}
    twins = collections.defaultdict(list)
    for label, name in names.items():
        twins[_as_disks_compare(name)].append(label)
    for group in twins.values():
        for label in sorted(group, key=lambda label: (label != names[label], label))[1:]:
            names[label] = _with_digest(label)
    return names


def suggest_folder_name(label: str) -> str:
    """Return a label without the signs that a folder's name should not have."""
    return re.sub(r"[^\w.+=-]+", "-", label).strip("-.") or "variant"


def is_folder_name(name: str) -> bool:
    """Return whether a name could be one of these. Stored names are checked, since they might lead elsewhere."""
    return name == suggest_folder_name(name)


def assign_folders(
    labels: Collection[str], stored: Mapping[str, str], find: Callable[[str, list[str]], str | None]
) -> dict[str, str]:
    """Return each label's folder: one that holds its experiment, or else the one that it had, or else a new one.

    Args:
        labels: today's.
        stored: the label of each folder that exists, or "" if it is not known. A label's last folder counts as its own.
        find: returns the one among some folders that holds a label's experiment, if any does.
    """
    usual = folder_names_by_label(labels)
    own = {label: name for label, name in usual.items() if stored.get(name) == ""}
    own |= {label: name for name, label in stored.items() if label in usual}
    found = {label: name for label, name in own.items() if find(label, [name])}
    kept = set(found.values())
    free = dict.fromkeys(name for name in stored if name not in kept)
    for label in labels:
        if label not in found and free and (name := find(label, [n for n in free if n != own.get(label)])):
            found[label] = name
            del free[name]
    found |= {label: name for label, name in own.items() if label not in found and name in free}
    taken = set(map(_as_disks_compare, stored))
    for label in labels:
        if label not in found:
            names = itertools.chain([usual[label]], (_with_digest(label, "+" * i) for i in itertools.count()))
            found[label] = next(name for name in names if _as_disks_compare(name) not in taken)
            taken.add(_as_disks_compare(found[label]))
    return {label: found[label] for label in labels}


def _with_digest(label: str, salt: str = "") -> str:
    digest = hashlib.sha256(ascii(label + salt).encode()).hexdigest()[:6]
    return f"{suggest_folder_name(label)}_{digest}"


def _as_disks_compare(name: str) -> str:
    """Some disks take no notice of case, or of how an accent is encoded."""
    return unicodedata.normalize("NFKD", name).casefold()
