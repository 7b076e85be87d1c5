"""The pages of the reference, and what each of them has."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator, Sequence
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

import raysim
from docs.reference_writer import api_as_markdown, commands_as_markdown, markdown
from docs.reference_writer.public_names import members_of
from docs.reference_writer.refused_pairs import refused_pairs_page
from raysim import parts, tuning
from raysim._core.common.ownership import is_built_in
from raysim._core.plugin import Plugin, field_types
from raysim._experiment.config.registry import KINDS
from raysim._jobs.study.variants import Panel, StudyConfig
from raysim._report import column_definitions
from raysim._report.job_report_data import JobReport
from raysim._tools.cli import COMMANDS
from raysim._tools.describe import parse_docstrings
from raysim._tools.describe.component_catalogue import PARTS, catalogue, fields, known_as
from raysim._tools.tuning_modules import definition
from raysim.rules.aliases import ALIASES

COMMAND = "python -m docs.reference_writer"
_NOTE = f"<!-- Written by `{COMMAND}`. To change it, change the docstrings. -->"

TITLES = {
    "simulation.md": ("Experiments", "`Simulation` and its settings; running and resuming"),
    "data.md": ("Data", "data sets, partitions over clients, tokenizers and augmentations"),
    "models.md": ("Models and losses", "networks, losses and objectives"),
    "optimizers.md": (
        "Optimisers and schedules",
        "optimisers of clients and server, and schedules of their learning rates",
    ),
    "rules.md": (
        "Rules, topologies and aggregators",
        "aggregation rules, names of published methods, graphs for gossip, robust aggregators",
    ),
    "selection.md": ("Selections", "which clients take part in a round"),
    "compressors.md": ("Compressors", "compression of messages"),
    "privacy.md": ("Privacy", "clipping and differential privacy"),
    "attacks.md": ("Attacks", "what Byzantine clients do"),
    "devices.md": ("Devices", "speeds and availability of clients, and how long the server waits"),
    "measuring.md": ("Measuring", "metrics of models, probes and loggers"),
    "refused.md": ("What does not go together", "the rules that refuse each feature"),
    "result.md": ("The result of a run", "`Result`: metrics, the trained model, figures"),
    "metrics.md": (
        "Columns",
        "every column of a run's metrics, and of the tables of clients, studies and sweeps",
    ),
    "studies.md": ("Studies, sweeps and regimes", "`Study`, `raysim.tuning`, and their blocks in YAML"),
    "commands.md": ("Commands", "every command with its options"),
    "parts.md": ("raysim.parts", "base classes and tools for components of your own"),
}
"""The title of each page, and what it has."""

_KINDS = {
    "data": ("data.md", "Data sets", "the field `data`"),
    "partition": ("data.md", "Partitions", "the field `partition`"),
    "tokenizer": ("data.md", "Tokenizers", "a data set's `tokenizer`"),
    "augmentation": ("data.md", "Augmentations", "a data set's list `augment`"),
    "model": ("models.md", "Models", "the field `model`"),
    "loss": ("models.md", "Losses", "the field `loss`"),
    "objective": ("models.md", "Objectives", "the field `local.objective`"),
    "optimizer": ("optimizers.md", "Optimisers", "the field `local.optimizer`, or a rule's `server`"),
    "schedule": ("optimizers.md", "Schedules", "a learning rate, such as `local.optimizer.lr`"),
    "rule": ("rules.md", "Rules", "the field `rule`"),
    "topology": ("rules.md", "Topologies", "a rule's `topology`"),
    "aggregator": ("rules.md", "Aggregators", "the `aggregator` of the rule `Robust`"),
    "selection": ("selection.md", "Selections", "the field `selection`"),
    "compressor": ("compressors.md", "Compressors", "the list `uplink`, or the field `downlink`"),
    "privacy": ("privacy.md", "Privacy", "the list `uplink`"),
    "attack": ("attacks.md", "Attacks", "the list `uplink`"),
    "distribution": ("devices.md", "Distributions", "a field of `devices`, such as `speed`"),
    "availability": ("devices.md", "Availability", "the field `devices.availability`"),
    "waiting": ("devices.md", "Waiting", "the field `waiting`"),
    "metric": ("measuring.md", "Metrics", "the list `evaluation.metrics`"),
    "probe": ("measuring.md", "Probes", "the list `probes`"),
    "logger": ("measuring.md", "Loggers", "the list `loggers`"),
}
"""For each kind of part: its page, its heading, and its place in an experiment."""

_MADE_BY_RAYSIM = (
    "Arrivals",
    "ClientState",
    "Clients",
    "Cohort",
    "Pool",
    "Regimes",
    "Result",
    "ServerTrainingContext",
    "SingleStep",
    "Sweep",
    "VariantSweep",
)


def render_reference_pages() -> dict[str, str]:
    """Return the text of every page by file name."""
    bodies: dict[str, list[str]] = {name: [] for name in TITLES}
    for kind, (page, heading, place) in _KINDS.items():
        bodies[page] += _category_section(kind, heading, place, titled=heading != TITLES[page][0])
    bodies |= {
        "simulation.md": list(_experiments_page()),
        "refused.md": list(refused_pairs_page()),
        "result.md": list(_result_page()),
        "metrics.md": list(_metric_columns_page()),
        "studies.md": list(_studies_page()),
        "commands.md": list(_commands_page(COMMANDS)),
        "parts.md": list(_user_components_page()),
    }
    written = {name: _render_page(name, TITLES[name][0], body) for name, body in bodies.items()}
    return {"README.md": _render_page("README.md", "Reference", list(_index_page()))} | written


def write(folder: Path) -> list[Path]:
    """Write the reference into a folder, and return the pages that changed."""
    wanted = {folder / name: text.encode() for name, text in render_reference_pages().items()}
    changed = [path for path, text in wanted.items() if not path.exists() or path.read_bytes() != text]
    for path in changed:
        path.write_bytes(wanted[path])
    return changed


def _render_page(name: str, title: str, body: list[str]) -> str:
    """A page with its title. Headings move up as far as needed for none to skip a level."""
    pieces, above = [f"# {title}", _NOTE], []
    for piece in body:
        if heading := re.match("(#+) ", piece):
            above = [*(level for level in above if level < len(heading[1])), len(heading[1])]
            piece = "#" * (len(above) + 1) + piece.lstrip("#")
        pieces.append(piece)
    return "\n\n".join(pieces).replace(f"]({name}#", "](#") + "\n"


def _index_page() -> Iterator[str]:
    yield markdown.paragraph(
        "Everything that raysim offers, for looking up. To learn it, begin with [the manual](../README.md). In a "
        "terminal, `raysim describe FedProx` shows one component, and `raysim describe bits_up` one column."
    )
    yield markdown.bullet_list(f"[{title}]({name}): {about}." for name, (title, about) in TITLES.items())
    yield "## Reading an entry"
    yield markdown.paragraph(
        "A component has a name and fields, which are the same in Python and in YAML: `rs.rules.FedProx(mu=0.1)`, "
        "after `import raysim as rs`, is `{name: FedProx, mu: 0.1}`. A component without required fields may be its "
        "name alone. Each field is listed with its type and its default, written as in YAML: `null` is Python's `None`."
    )
    yield markdown.paragraph(
        "In formulas, x ← y assigns, and ||x|| is the L2 norm. A row is one client's vector, such as its "
        "model or its update. Letters at the end of a name, as in `x_CP`, and in brackets, as in [C, P], are the axes "
        "of a tensor: C clients, P parameters, B examples of a batch, N all clients. [Concepts](../concepts.md) "
        "explains the other words."
    )


# ---- parts -----------------------------------------------------------------------------------------------------------


def _category_section(kind: str, heading: str, place: str, titled: bool) -> Iterator[str]:
    """Yield a list of a category's parts, a section on each, and then what else their package exports."""
    base = next(base for base in KINDS if base.__name__.lower() == kind)
    package, known = KINDS[base], dict(sorted(catalogue()[kind].items(), key=lambda pair: pair[0].lower()))
    short = package.__name__.replace("raysim.", "rs.").replace("data.partitions", "partitions")
    yield from [f"## {heading}"] if titled else []
    yield markdown.paragraph(
        f"These are in `{short}`, and go into {place}. Their base class is {markdown.link(base.__name__, 'parts.md')}."
    )
    if len(known) > 1:
        yield markdown.paragraph(", ".join(map(markdown.link, known)) + ".")
    if kind == "rule":
        yield "Published methods that are one of these rules go by their own names too:"
        yield markdown.bullet_list(map(_describe_alias, sorted(ALIASES, key=str.lower)))
    if kind == "topology":
        yield markdown.paragraph(
            "`raysim describe Ring` also prints how fast a graph mixes: its β and spectral gap."
        )
    for name, cls in known.items():
        yield from _document_component(name, cls)
    if base is next(first for first, same in KINDS.items() if same is package):
        yield from _document_other_exports(package)


def _describe_alias(name: str) -> str:
    return markdown.text(re.sub(r"^(\w+) is short for (\{.*\})", r"``\1`` is ``\2``", known_as(name)))


def _document_other_exports(package: ModuleType) -> Iterator[str]:
    """The functions and classes of a package of parts that are no parts."""
    listed = {*parts.__all__, *ALIASES, *(name for group in catalogue().values() for name in group)}
    for name in package.__all__:
        thing = getattr(package, name)
        if name not in listed and inspect.isfunction(thing):
            yield from _document_object(name, thing)
        elif name not in listed and isinstance(thing, type):
            yield from _document_component(name, thing)


def _document_component(heading: str, cls: type[Plugin]) -> Iterator[str]:
    """A part with its formula, fields and paper, and its public members."""
    doc = parse_docstrings.read(cls.__doc__)
    yield f"### {heading}"
    yield from markdown.docstring_body(doc.body)
    facts = lambda f: (_type(f.type), f.default if f.default == "required" else f"default `{f.default}`")
    entries = [markdown.field_list_item(f.name, facts(f), f.meaning) for f in fields(cls)]
    yield from ("Fields:", markdown.bullet_list(entries)) if field_types(cls) else ("No fields.",)
    if doc.texts.get("Paper", "none.") != "none.":
        yield markdown.paragraph(markdown.text(f"Paper: {doc.texts['Paper']}"))
    yield from api_as_markdown.members(cls, (), members_of(cls))


def _type(words: str) -> str:
    """A type in words, with links to the kinds and settings that it names."""
    places = {kind.__name__: _KINDS[kind.__name__.lower()][:2] for kind in KINDS}
    places |= {cls.__name__: ("simulation.md", cls.__name__) for cls in PARTS}

    def as_link(word: re.Match[str]) -> str:
        page, heading = places[word[0]]
        return f"[{word[0]}]({page}#{markdown.heading_anchor(heading)})"

    words = re.sub(r"list of \[(\w+(?:, or \w+)*|[^],]*)\]", r"list of \1", words)
    return re.sub(rf"\b({'|'.join(places)})\b", as_link, markdown.text(words))


# ---- classes and functions -------------------------------------------------------------------------------------------


def _document_object(name: str, thing: Any) -> list[str]:
    """A function, a module or a class, under a heading."""
    if isinstance(thing, ModuleType):
        return [f"### {name}", *api_as_markdown.document_module_functions(name, thing, members_of(thing))]
    if not isinstance(thing, type):
        return [f"### {name}", *api_as_markdown.function(name, thing)]
    ours = [base for base in thing.__mro__[1:] if is_built_in(base)]
    public = [base for base in ours if base.__name__ in parts.__all__]
    head = (
        api_as_markdown.doc_without_args(thing)
        if name in _MADE_BY_RAYSIM
        else api_as_markdown.describe_constructor(thing)
    )
    head += [f"Base class: {markdown.link(public[0].__name__, 'parts.md')}."] if public else []
    inherited = [base for base in ours if base not in public]
    return [f"### {name}", *head, *api_as_markdown.members(thing, inherited, members_of(thing))]


def _experiments_page() -> Iterator[str]:
    others = {
        name: getattr(raysim, name)
        for name in ("run", "resume", "check", "serve", "ConfigError", "DataError", "ClientError")
    }
    categories = [raysim.RaysimWarning, *raysim.RaysimWarning.__subclasses__()]
    others |= {cls.__name__: cls for cls in categories if cls.__name__ in raysim.__all__}
    others |= {f"flower.{name}": getattr(raysim.flower, name) for name in raysim.flower.__all__}
    yield markdown.paragraph(
        "These are in `raysim` itself. In YAML, the fields of `Simulation` stand at the top of the file, and its "
        "settings need no `name`: `local: {optimizer: {name: SGD, lr: 0.1}, steps: 5}`."
    )
    yield markdown.paragraph(", ".join(map(markdown.link, [*(cls.__name__ for cls in PARTS), *others])) + ".")
    for cls in PARTS:
        yield from _document_component(cls.__name__, cls)
    for name, thing in others.items():
        yield from _document_object(name, thing)
    yield "### events"
    yield from api_as_markdown.docstring_sections(parse_docstrings.read(raysim.events.__doc__))
    for name in members_of(raysim.events):
        yield from (
            f"#### events.{name}",
            *api_as_markdown.describe_constructor(getattr(raysim.events, name)),
        )


def _result_page() -> Iterator[str]:
    yield markdown.paragraph(
        "[Columns](metrics.md) explains the tables of a result. The results of [studies](studies.md#study), "
        "[sweeps](studies.md#sweep) and [regimes](studies.md#regimes) are on their own page."
    )
    yield from _document_object("Result", raysim.Result)


def _studies_page() -> Iterator[str]:
    inner = lambda module: import_module(f"raysim.tuning.{module}")
    schedulers = inner("ray_tune.schedulers")
    yield markdown.paragraph(
        "`Study` is in `raysim`; `sweep` and the other classes are in `raysim.tuning`. The columns of their tables "
        "are listed with [the other columns](metrics.md#studies)."
    )
    yield "## Studies"
    yield from _document_component("The block study", StudyConfig)
    yield from _document_component("Panel", Panel)
    yield from _document_object("Study", raysim.Study)
    yield from ("### The function read_report", *api_as_markdown.function("read_report", raysim.read_report))
    yield from _document_object("JobReport", JobReport)
    yield "## Sweeps"
    yield from _document_component("The block sweep", definition.SweepConfig)
    yield "### Search spaces"
    yield from api_as_markdown.docstring_sections(parse_docstrings.read(inner("search.spaces").__doc__))
    for scheduler in (schedulers.Asha, schedulers.Median, schedulers.PBT):
        yield from _document_component(f"The scheduler {scheduler.__name__.lower()}", scheduler)
    yield from ("### The function sweep", *api_as_markdown.function("sweep", tuning.sweep))
    yield from _document_object("Sweep", tuning.Sweep)
    yield from _document_object("VariantSweep", tuning.VariantSweep)
    yield from ("### AdaptiveSearcher", *api_as_markdown.describe_constructor(tuning.AdaptiveSearcher))
    yield "## Searches of regimes"
    yield from _document_component("The block regimes", inner("regimes.regimes_config").RegimesConfig)
    yield from _document_component("The field steps", inner("regimes.learning_rate_search").Grid)
    yield from ("### The function regimes", *api_as_markdown.function("regimes", inner("regimes").regimes))
    yield from _document_object("Regimes", tuning.Regimes)
    yield from (
        "### Finding",
        *api_as_markdown.docstring_sections(parse_docstrings.read(inner("regimes.result").Finding.__doc__)),
    )


def _user_components_page() -> Iterator[str]:
    exported = {name: getattr(parts, name) for name in parts.__all__ if name not in raysim.__all__}
    is_defined = lambda thing: inspect.ismodule(thing) or is_built_in(thing)
    defined = {name: thing for name, thing in exported.items() if is_defined(thing)}
    bases = [name for name, thing in defined.items() if isinstance(thing, type) and issubclass(thing, Plugin)]
    yield from api_as_markdown.docstring_sections(parse_docstrings.read(parts.__doc__))
    shared = ", ".join(markdown.link(name, "simulation.md") for name in parts.__all__ if name not in exported)
    yield markdown.paragraph(f"[Custom components](../parts.md) has examples. The module also has {shared}.")
    for heading, names in (
        ("Base classes", bases),
        ("What components work with", [n for n in defined if n not in bases]),
    ):
        yield from (f"## {heading}", markdown.paragraph(", ".join(map(markdown.link, names)) + "."))
        for name in names:
            yield from _document_object(name, defined[name])
    yield "## Types and constants"
    yield markdown.bullet_list(
        api_as_markdown.constant(parts, name) for name in exported if name not in defined
    )


# ---- columns and commands --------------------------------------------------------------------------------------------


def _metric_columns_page() -> Iterator[str]:
    yield markdown.paragraph(
        "`result.metrics` has a row for round 0 and for each evaluated round. A column is NaN in rows in which it was "
        "not measured, such as `train_loss` in round 0. Components of your own add columns under their own names. Each "
        "column below has its unit, and the condition under which it appears, if there is one."
    )
    yield markdown.paragraph(
        "Every run has `round`, `loss`, `bits_up`, `bits_down`, `client_updates`, `examples_seen` and `seconds`. A "
        "plain run of a classifier has `train_loss` and `accuracy` as well, and no others."
    )
    tables = dict.fromkeys(group.table for group in column_definitions.GROUPS)
    titles = lambda table: ", ".join(
        markdown.link(g.title) for g in column_definitions.GROUPS if g.table == table
    )
    yield markdown.bullet_list(f"`{table}`: {titles(table)}" for table in tables)
    for group in column_definitions.GROUPS:
        yield from (
            f"## {group.title}",
            markdown.paragraph(f"In `{group.table}`. {markdown.text(group.about)}"),
        )
        yield markdown.bullet_list(
            markdown.field_list_item(column.name, (column.unit, markdown.text(column.when)), column.meaning)
            for column in group.columns
        )
        words = dict.fromkeys(
            word
            for column in group.columns
            for word in column_definitions.column_name_placeholders(column.name)
        )
        yield from (
            markdown.paragraph(markdown.text(f"{word} is {column_definitions.PLACEHOLDERS[word]}"))
            for word in words
        )


def _commands_page(functions: Sequence[Callable[..., Any]]) -> Iterator[str]:
    yield markdown.paragraph(
        "`raysim COMMAND --help` prints the same with an example, and `raysim --version` the version."
    )
    summary = lambda function: markdown.text(parse_docstrings.read(function.__doc__).body[0].lines[0])
    yield markdown.bullet_list(f"{markdown.link(f'raysim {f.__name__}')}: {summary(f)}" for f in functions)
    for function in functions:
        yield from (f"## raysim {function.__name__}", *commands_as_markdown.command(function))
