"""The recorded costs of tests, on one core of a 2 GHz Xeon.

A line of costs.tsv has a name, what it needs, and its cases, separated by tabs. The name is that of a test function, or
of a need: something that tests share and pay for once, such as the import of their file or a fixture. A case is written
as ``KEY=MILLISECONDS``, or as its key alone if it has not been measured. Keys are digests, since many ids are long.
"""

import functools
import hashlib
import statistics
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
FILE = Path("tests/support/schedule/costs.tsv")
ONLY = "."
"""The key of a test without parameters, and of a need."""


class Case(NamedTuple):
    test: str
    key: str

    @classmethod
    def of(cls, nodeid):
        test, _, parameters = nodeid.partition("[")
        return cls(test, digest(parameters)[:6] if parameters else ONLY)

    @property
    def file(self):
        return file_of(self.test)


@dataclass
class Entry:
    needs: set[str] = field(default_factory=set)
    seconds: dict[str, float | None] = field(default_factory=dict)

    @functools.cached_property
    def mean(self):
        """The mean seconds of the measured cases; None if there are none."""
        measured = [each for each in self.seconds.values() if each is not None]
        return statistics.fmean(measured) if measured else None


class Costs(dict[str, Entry]):
    """The entries by name."""

    @classmethod
    def read(cls, root=ROOT):
        costs = cls()
        for line in (root / FILE).read_text(encoding="utf-8").splitlines():
            name, needs, cases = line.split("\t")
            pairs = (case.partition("=") for case in cases.split())
            seconds = {key: int(number) / 1000 if number else None for key, _, number in pairs}
            costs[name] = Entry(set(needs.split()), seconds)
        return costs

    def write(self, root=ROOT):
        lines = []
        for name, entry in sorted(self.items()):
            cases = (
                key if seconds is None else f"{key}={max(1, round(1000 * seconds))}"
                for key, seconds in sorted(entry.seconds.items())
            )
            lines.append(f"{name}\t{' '.join(sorted(entry.needs))}\t{' '.join(cases)}\n")
        (root / FILE).write_text("".join(lines), encoding="utf-8")

    def cases(self):
        return [Case(name, key) for name, entry in self.items() if "::" in name for key in entry.seconds]

    def knows(self, case):
        return case.test in self and case.key in self[case.test].seconds

    def measured(self, case):
        """A case's seconds, or None."""
        return self[case.test].seconds[case.key] if self.knows(case) else None

    def estimate(self, case):
        """A case's seconds, else the mean of its test, else None."""
        return self.measured(case) or self.get(case.test, Entry()).mean

    def needs(self, case):
        """What a case needs: its file, and the needs of that file and of its test."""
        return {case.file} | self.get(case.file, Entry()).needs | self[case.test].needs

    def price(self, needs):
        """The seconds of needs. Each of two processes imports a file, and sets up a fixture of the session."""
        times = lambda need: 1 if ".py@" in need else 2
        return sum(times(need) * (self[need].mean or 0) for need in sorted(needs) if need in self)

    def total(self, cases):
        """The seconds of cases with their needs, without tests of which no case has been measured."""
        cases = [case for case in cases if self.estimate(case)]
        return sum(map(self.estimate, cases)) + self.price(set().union(*map(self.needs, cases)))


def file_of(name):
    """The file of a test or need; empty for a fixture of the session."""
    return name.partition("::")[0].partition("@")[0]


def digest(*words):
    return hashlib.sha256(" ".join(words).encode(errors="replace")).hexdigest()
