"""A paper: experiments that test its claims, and their results."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from raysim.core.interfaces import Data
from raysim.core.plugin import ConfigError
from raysim.data import Npz
from raysim.report.written_table import WrittenTable
from raysim.simulation import Simulation
from raysim.study import summary

from ..population.population import stackable_groups
from ..run_cache import RunCache
from .claims import Claim, Finding, Runs

if TYPE_CHECKING:
    from raysim.report.notebook_figure import Figure

Experiments = Mapping[str, Simulation]
T = TypeVar("T")


class Size(NamedTuple):
    """The size of experiments.

    Args:
        name: "short" for tests, "usual", or "full" for the scale of the paper.
        data: folder with real data sets; None for those of raysim.
    """

    name: str = "usual"
    data: Path | None = None

    def pick(self, short: T, usual: T, full: T) -> T:
        """Return the value for this size."""
        return {"short": short, "usual": usual, "full": full}[self.name]

    def folder(self, name: str) -> Path:
        """Return the folder with real data sets, for experiments that make no sense without.

        Args:
            name: of the data set, for the message.

        Raises:
            ConfigError: no folder is given.
        """
        if self.data is None:
            raise ConfigError(f"This needs {name}. Name the folder that holds it: --data DIR.")
        return self.data

    def images(self, data: Callable[..., Data], **fields: Any) -> Data:
        """Return a data set of images from the folder.

        Args:
            data: class of the data set. Its files may be an archive for ``Npz`` instead, such as ``cifar10.npz``.
            fields: of either class, such as ``augment``.
        """
        folder = self.folder(data.__name__)
        archive = folder / f"{data.__name__.lower()}.npz"
        return Npz(str(archive), **fields) if archive.exists() else data(str(folder), **fields)


USUAL = Size()


@dataclass(frozen=True)
class Paper:
    """Claims of a paper with the experiments that test them.

    Args:
        about: docstring of its file: the claim in one line, then the source and the set-up. On the page of results,
            a paragraph that begins with "Result: " and all later ones follow the table.
        experiments: returns the experiments of a size by label.
        claims: claims to test.
        draws: pairs of columns, a panel for each; or a function that draws all runs.
        seeds: runs of each experiment, with seeds that count up from its own; or a function of the size.
        summary: what the experiments show, in one line for the overview of all papers.
    """

    about: str
    experiments: Callable[[Size], Experiments]
    claims: tuple[Claim, ...]
    draws: tuple[tuple[str, str], ...] | Callable[[list[Runs]], Figure] = (("loss", "round"),)
    seeds: int | Callable[[Size], int] = 5
    summary: str = ""

    def seeds_at(self, size: Size) -> int:
        """Return the number of runs of each experiment of a size."""
        return self.seeds(size) if callable(self.seeds) else self.seeds

    def run(self, size: Size = USUAL, cache: RunCache | None = None, seeds: int | None = None) -> Results:
        """Run the experiments and test the claims.

        Args:
            size: size of the experiments.
            cache: stores runs, and provides earlier ones.
            seeds: replaces the paper's own number.
        """
        begin = time.monotonic()
        first = self.experiments(size)
        labels, numbers = list(first), range(seeds or self.seeds_at(size))
        every = [first[label].replaced(seed=first[label].seed + i) for i in numbers for label in labels]
        tables = (cache or RunCache(None)).run_all(every)
        runs: list[Runs] = [dict(zip(labels, tables[i * len(labels) :], strict=False)) for i in numbers]
        findings = [claim.tested(runs) for claim in self.claims]
        return Results(self, runs, findings, len(stackable_groups(every)), time.monotonic() - begin)


@dataclass(frozen=True)
class Results:
    """Results of a paper's experiments.

    Args:
        paper: the paper.
        runs: metrics by label of the experiment, for each seed.
        findings: results of the claims.
        stacks: number of stacks in which the experiments trained.
        seconds: duration.
    """

    paper: Paper
    runs: list[Runs] = field(repr=False)
    findings: list[Finding]
    stacks: int
    seconds: float

    def figure(self) -> Figure:
        """Draw curves with their spread over seeds, or call the paper's own function."""
        if callable(self.paper.draws):
            return self.paper.draws(self.runs)
        return curves(self.runs, self.paper.draws)

    @property
    def has_published(self) -> bool:
        """Whether the claims are rows of a table that others published."""
        return any(f.claim.published is not None for f in self.findings)

    @property
    def answer(self) -> str:
        """How many claims are supported, refuted and inconclusive, as a sentence; "" for a published table."""
        if self.has_published:
            return ""
        number = Counter(f.answer for f in self.findings)
        rest = [f"{number[word]} {word}" for word in ("refuted", "inconclusive") if number[word]]
        claims = f"{number['supported']} of {len(self.findings)} claims supported"
        return ", ".join([claims, *rest]) + "."

    def table(self) -> WrittenTable:
        """Return the claims with their numbers and answers, or the published numbers beside those measured here."""
        if self.has_published:
            heads = ("setting", "published", "measured here")
            rows = [
                (f.claim.text, f"{f.claim.published:g} {f.claim.number}", f.measured_text)
                for f in self.findings
            ]
        else:
            heads = ("claim", "measure", "value", "refuted if", "answer")
            rows = [
                (f.claim.text, f.claim.number, f.measured_text, f.refuting_range, f.answer)
                for f in self.findings
            ]
        number = len(self.runs) * len(self.runs[0])
        title = (
            f"{_many(number, 'experiment')} in {_many(self.stacks, 'stack')}, {_many(len(self.runs), 'seed')}"
        )
        return WrittenTable(title, heads, tuple(rows), numbers=False)


def _many(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"


def curves(seeds: list[Runs], draws: Sequence[tuple[str, str]], labels: Sequence[str] = ()) -> Figure:
    """Draw curves with their spread over seeds.

    Args:
        seeds: runs of each seed.
        draws: pairs of a metric and the column to draw it against.
        labels: experiments to draw; all if not given.
    """
    return summary.figure({label: [runs[label] for runs in seeds] for label in labels or seeds[0]}, draws)
