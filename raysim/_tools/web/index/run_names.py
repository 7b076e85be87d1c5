"""Tells apart runs of a job that have the same label and seed, as after a study has chosen other values."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection

from raysim._experiment.config.list_fields import label
from raysim._tools.web.index.run_entry import RunTableEntry, changes_results


def distinct_names(entries: Collection[RunTableEntry]) -> dict[str, str]:
    """Return a name for each entry by its path, which no other entry of its folder has.

    All seeds of a label get the fields in which its runs of one seed differ: "ours, lr=0.1, seed 3".
    """
    namesakes: dict[tuple[str, str, str], list[RunTableEntry]] = defaultdict(list)
    for entry in entries:
        if entry.label:
            namesakes[entry.folder, entry.label, entry.name].append(entry)
    telling: dict[tuple[str, str], set[str]] = defaultdict(set)
    for (folder, variant, _), (first, *others) in namesakes.items():
        for other in others:
            telling[folder, variant] |= {path for path, _ in first.config.items() ^ other.config.items()}
    names = {entry.path: _name_with(entry, telling[entry.folder, entry.label]) for entry in entries}
    counts = Counter((entry.folder, names[entry.path]) for entry in entries)
    for entry in entries:
        if counts[entry.folder, names[entry.path]] > 1:  # the same fields, perhaps with other code
            place = f"trial {entry.trial}" if entry.kind == "trial" else entry.path.rpartition("/")[2]
            names[entry.path] += f" ({place})"
    return names


def _name_with(entry: RunTableEntry, fields: set[str]) -> str:
    values = {
        path: entry.config[path] for path in sorted(fields) if path in entry.config and changes_results(path)
    }
    return f"{entry.label}, {label(values)}, seed {entry.seed}" if values else entry.name
