"""Recognises that the user has renamed classes, functions or variables, and changed nothing else in the code.

Digests of code cover its names. So today's code is digested under the names that the record has, and if that gives the
recorded digests, stored texts are translated to today's names before they are read or compared.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from torch import nn

from raysim._core.user_code.code_digests import compute_code_record
from raysim._core.user_code.fingerprint import use_earlier_names
from raysim._core.user_code.import_paths import is_own
from raysim._core.user_code.record_comparison import list_entries
from raysim._experiment import config
from raysim._experiment.simulation import Simulation

MOST = 3  # names at once, since each pairing of old and new ones is tried


@dataclass(frozen=True)
class Renaming:
    """How stored texts read today.

    Args:
        names: today's dotted names by the recorded ones.
        entries: today's entries of code records, as "NAME=DIGEST", by the recorded ones.
    """

    names: Mapping[str, str] = field(default_factory=dict)
    entries: Mapping[str, str] = field(default_factory=dict)

    def translate(self, text: str) -> str:
        """Return a stored experiment, as YAML or JSON, with today's names and digests."""
        if self.entries:
            text = re.sub(
                r"(?<=[:,])[\w./]+=[0-9a-f]{8}\b", lambda found: self.entries.get(found[0], found[0]), text
            )
        for was, now in self.names.items():
            module, _, word = map(re.escape, was.rpartition("."))
            before = rf"""(?<![\w.]){module}[.:]|\b(?:class|name)"?: "?"""
            text = re.sub(rf"({before}){word}\b", rf"\g<1>{_last_word(now)}", text)
        return text


def find_renaming(texts: Iterable[str], simulations: Iterable[Simulation]) -> Renaming:
    """Return the renaming that turns the code in some stored texts into that of some experiments; else an empty one."""
    recorded = {entry for text in texts for entry in list_entries(text)}
    if not recorded:
        return Renaming()
    things = list(
        {id(thing): thing for each in simulations for thing in _list_recorded_things(each)}.values()
    )
    records = [list_entries(compute_code_record(thing)) for thing in things]
    was, now = _whole_names(recorded), _whole_names(itertools.chain(*records))
    gone, new = sorted(was - now), sorted(now - was)
    if not 0 < len(gone) <= min(MOST, len(new)) or len(new) > 2 * MOST:
        return Renaming()
    for order in itertools.permutations(new, len(gone)):
        names = dict(zip(gone, order, strict=True))
        words = {_last_word(name): _last_word(old) for old, name in names.items()}
        with use_earlier_names(words):
            earlier = [list_entries(compute_code_record(thing)) for thing in things]
        if _whole_names(recorded & set(itertools.chain(*earlier))) >= set(gone):
            return Renaming(names, _pair_entries(earlier, records, words))
    return Renaming()


def _pair_entries(
    earlier: list[list[str]], records: list[list[str]], words: Mapping[str, str]
) -> dict[str, str]:
    pairs = {}
    for then, now in zip(earlier, records, strict=True):
        by_name = {entry.partition("=")[0]: entry for entry in then}
        for entry in now:
            name = re.sub(r"\w+", lambda word: words.get(word[0], word[0]), entry.partition("=")[0])
            pairs[by_name.get(name) or by_name.get(entry.partition("=")[0], entry)] = entry
    return pairs


def _list_recorded_things(simulation: Simulation) -> list[Any]:
    """Return the values of which a run's folder or a sweep keeps a record."""
    things = []
    for part in config.own_parts(simulation):
        things.append(part.thing if part.by_name else part.instance)
        if isinstance(part.thing, nn.Module):
            things += (type(layer) for layer in part.thing.modules() if is_own(type(layer).__module__))
    return things


def _whole_names(entries: Iterable[str]) -> set[str]:
    return {name for entry in entries if "." in (name := entry.partition("=")[0]) and "/" not in name}


def _last_word(name: str) -> str:
    return name.rpartition(".")[2]
