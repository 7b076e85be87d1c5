"""An experiment with its choices explained, as YAML with comments."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from raysim._core.files.check_folder_names import command

WIDTH = 110
"""Maximum length of a line."""
COHORT = 10
"""Maximum number of clients in a round."""


class Request(NamedTuple):
    """What the user asked for.

    Args:
        beside: folder of the experiment's file, against which its paths are resolved.
        target: the column to predict, or one of the classes of images; None to guess.
        owner: the column that names clients, or the folder of one client; None to guess.
        number: of clients among which the examples are split at random; None to guess.
        texts: the columns of text to predict from, () for none; None to guess.
        encoder: name or folder of the pretrained network for a text; None to choose one.
    """

    beside: Path
    target: str | None = None
    owner: str | None = None
    number: int | None = None
    texts: tuple[str, ...] | None = None
    encoder: str | None = None

    def path_text(self, path: Path) -> str:
        """Return a path as the experiment's file will state it: relative if below its folder, else absolute."""
        whole, beside = path.parent.resolve() / path.name, self.beside.resolve()
        near = whole.is_relative_to(beside) and path.name != ".."
        return (whole.relative_to(beside) if near else path.absolute()).as_posix()


class ExplainedField(NamedTuple):
    """A field of the experiment.

    Args:
        name: the field's name.
        value: any value that YAML can hold.
        why: the reason, or an alternative; "" if the name is self-explanatory.
    """

    name: str
    value: Any
    why: str = ""


class TrainingDraft(NamedTuple):
    """How a proposed experiment trains.

    Args:
        local: fields of ``Simulation.local``.
        rest: the rule, and other fields of the experiment.
        changes: worth trying on the command line, each with what it shows.
    """

    local: Sequence[ExplainedField]
    rest: Sequence[ExplainedField]
    changes: Sequence[tuple[str, str]]


def fedavg_training(lr: float, clients: int) -> TrainingDraft:
    """Return the training settings of FedAvg with this client learning rate."""
    local = [
        ExplainedField(
            "optimizer", {"name": "SGD", "lr": lr}, "matters most: try a third of it and three times it"
        ),
        ExplainedField("steps", 10, "steps of a client in each round"),
        ExplainedField("batch_size", 16),
    ]
    rule = ExplainedField("rule", "Averaging", "FedAvg; `raysim describe` lists the others")
    change = (f"local.optimizer.lr={lr / 3:.2g}", "change anything by its path")
    return TrainingDraft(local, [rule, *cohort(clients), ExplainedField("rounds", 30)], [change])


def cohort(clients: int) -> list[ExplainedField]:
    """Return the field for the clients of a round, unless all take part."""
    return (
        [ExplainedField("cohort", COHORT, f"of {clients} clients, in each round")] if clients > COHORT else []
    )


@dataclass
class ExperimentDraft:
    """A proposed experiment.

    Args:
        data: fields of ``Simulation.data``.
        partition: fields of ``Simulation.partition``.
        model: fields of ``Simulation.model``.
        training: the other fields.
        summary: a description of the data.
        chosen: what was chosen and left out, as topic and text.
    """

    data: Sequence[ExplainedField]
    partition: Sequence[ExplainedField]
    model: Sequence[ExplainedField]
    training: TrainingDraft
    summary: str
    chosen: Sequence[tuple[str, str]]

    def report(self) -> list[str]:
        """Return the lines that say what was chosen and left out."""
        lines = [" ".join(self.summary.split())]
        for topic, text in self.chosen:
            lines += textwrap.wrap(
                text,
                WIDTH - 2,
                initial_indent=f"  {topic:<10}",
                subsequent_indent=" " * 12,
                break_long_words=False,
                break_on_hyphens=False,
            )
        return lines

    def text(self, name: str) -> str:
        """Return the experiment's file.

        Args:
            name: the file's name, for the commands in its comments.
        """
        blocks = [
            *(
                _format_yaml_block(part, choices)
                for part, choices in (("data", self.data), ("partition", self.partition))
            ),
            *(
                _format_yaml_block(part, choices)
                for part, choices in (("model", self.model), ("local", self.training.local))
            ),
            "\n".join(_format_yaml_lines(self.training.rest)),
        ]
        after = [
            "Next:",
            *(f"  {command('run', name)} {change}   {what}" for change, what in self.training.changes),
            f"  {command('plot', '--partition', name)}   see what each client holds",
            "  raysim describe   list the rules, partitions and other components",
            "  Which of them fit which task: docs/methods.md in raysim's repository",
        ]
        head = [*self.report(), f"Run it: {command('run', name)}"]
        return "\n\n".join([_format_yaml_comment(head), *blocks, _format_yaml_comment(after)]) + "\n"


def random_partition_fields(clients: int, *, classes: bool) -> tuple[list[ExplainedField], str]:
    """Return the partition for data that name no clients, and a description of the clients."""
    partition = [
        ExplainedField("name", "Dirichlet" if classes else "IID", "examples are split at random"),
        ExplainedField("clients", clients),
        *([ExplainedField("alpha", 1.0, "smaller: clients with fewer kinds of labels")] if classes else []),
    ]
    return partition, f"{clients:,}, among which the examples are split at random"


def abbreviate_names(names: Sequence[str], most: int = 4) -> str:
    """Return the first names, and the number of the others."""
    return ", ".join(names[:most]) + (f" and {len(names) - most:,} more" if len(names) > most else "")


def _format_yaml_block(name: str, choices: Sequence[ExplainedField]) -> str:
    return "\n".join([f"{name}:", *(f"  {line}" for line in _format_yaml_lines(choices))])


def _format_yaml_lines(choices: Sequence[ExplainedField]) -> list[str]:
    """Return a line of YAML for each field, with the reasons in a column."""
    lines = [f"{choice.name}: {_format_yaml_value(choice.value)}" for choice in choices]
    explained = [
        len(line) for line, choice in zip(lines, choices, strict=True) if choice.why and len(line) < 40
    ]
    width = max(explained, default=0)
    return [f"{line:<{width}}  # {c.why}" if c.why else line for line, c in zip(lines, choices, strict=True)]


class _Dumper(yaml.SafeDumper):
    """Keeps a value on one line, and quotes names such as 1e3, which raysim would read as numbers."""

    def represent_scalar(self, tag: str, value: Any, style: str | None = None) -> yaml.ScalarNode:
        quoted = tag.endswith(":str") and not (value[:1].isalpha() and value.isprintable())
        return super().represent_scalar(tag, value, '"' if quoted else style)


def _format_yaml_value(value: Any) -> str:
    text = yaml.dump(
        value, Dumper=_Dumper, default_flow_style=True, sort_keys=False, allow_unicode=True, width=10**6
    )
    return text.removesuffix("...\n").strip()


def _format_yaml_comment(lines: Sequence[str]) -> str:
    return "\n".join(f"# {line}".rstrip() for line in lines)
