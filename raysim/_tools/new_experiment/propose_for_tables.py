"""Propose an experiment for a table. ``Table`` itself judges each proposal, by loading it."""

from __future__ import annotations

import difflib
import warnings
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from raysim._core.files.tables.column_type_inference import TextTable
from raysim._core.files.tables.dialect import CsvFormat
from raysim._core.files.tables.joined_rows import strip_field_advice
from raysim._core.files.tables.libsvm_files import LibsvmFile
from raysim._core.files.tables.number_parsing import is_number
from raysim._core.files.tables.parquet_and_dataframes import ReadProgress, TableSource
from raysim._core.interfaces import DataError, Dataset
from raysim._core.plugin import ConfigError
from raysim._tools.new_experiment import column_roles, propose_for_text_columns
from raysim._tools.new_experiment.column_survey import FEW, TEXT, SurveyedColumn, missing_words, survey_column
from raysim._tools.new_experiment.commented_yaml import (
    ExperimentDraft,
    ExplainedField,
    Request,
    abbreviate_names,
    fedavg_training,
    random_partition_fields,
)
from raysim._tools.new_experiment.find_train_and_test_files import TableFiles, glob_matching_files
from raysim._tools.new_experiment.name_heuristics import is_client_name
from raysim.data import Table
from raysim.data.common.duplicate_rows import has_replicated_rows, hash_rows
from raysim.data.common.normalise_spelling import normalise_spaces_and_accents
from raysim.data.tables.config_field_types import is_test_file_path
from raysim.data.tables.exclude_non_training_files import held_out_files
from raysim.data.tables.one_client_per_file import FILE, clients_by_file, is_client_per_file
from raysim.data.tables.required_columns import NumericColumn
from raysim.data.tables.resolve_files_and_columns import Rows, open_sources

_WHY = {
    "y": "the column to predict",
    "clients": "a column whose values are the clients, or file for a client for each file",
    "features": "the input columns",
    "text": "what the network reads",
    "tokenizer": "names the encoder too",
    "length": "tokens; longer texts lose their end",
    "categories": "names, although they look like numbers",
    "target": "classes, or numbers for amounts",
    "standardize_y": "trains in standard deviations; predictions keep the column's unit",
    "missing": "median fills missing inputs; drop leaves out every row with a gap",
    "missing_words": "cells that mean a missing value",
    "min_rows": "clients with fewer rows are left out",
}


class NoTarget(DataError):
    """No column of a table can be predicted from the others."""


@dataclass
class _ColumnRoles:
    """The roles of a table's columns.

    Args:
        y: the target.
        why: the reason for it.
        classes: whether it holds class labels.
        owner: names the clients.
        split: marks the test rows.
        features: the inputs.
        left_out: the cause for each other column.
        fields: how ``Table`` is to read the files.
        texts: the inputs if they are free text; then there are no features.
    """

    y: SurveyedColumn
    why: str
    classes: bool
    owner: SurveyedColumn | None
    split: SurveyedColumn | None
    features: list[SurveyedColumn]
    left_out: dict[str, str]
    fields: dict[str, Any] = field(default_factory=dict)
    texts: Sequence[SurveyedColumn] = ()

    def exclude_input(self, column: SurveyedColumn, cause: str) -> None:
        """Leave an input out, unless it is the only one."""
        if len(self.features) > 1:
            self.features.remove(column)
            self.left_out[column.name] = cause


def table(files: TableFiles, request: Request, left_out: Mapping[Path, str] | None = None) -> ExperimentDraft:
    """Propose an experiment for a table, with the first file of test rows that can be used.

    ``left_out`` has the cause for each file that an earlier attempt has found unfit.

    Raises:
        DataError: the table cannot be read, or has no target or no input.
        ConfigError: the request names no column.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the finished experiment warns of what concerns its columns
        unused = dict.fromkeys(
            files.others, "not named like the training or test files, or of another format"
        )
        sources = _open_table(files.train, request)
        unused |= left_out or {}
        if draft := _draft_excluding_files(
            files, sources, _files_with_other_columns(sources), request, unused
        ):
            return draft
        header = _shared_column_names(sources)
        unlabelled, found = set[str](), None
        for test in files.tests:
            try:
                lacking = _missing_columns(_open_table(test, request)[0], header)
                if lacking and sources[0].numbered:
                    lacking = ["a column"]  # nothing says which
                unlabelled |= set(lacking if len(lacking) < len(header) / 2 + 1 else ())
                if found:
                    unused[test] = "another file has the test rows"
                elif lacking:
                    unused[test] = (
                        f"it lacks {abbreviate_names(lacking)}; after the run, `raysim predict` can read it"
                    )
                else:
                    plan = _assign_column_roles(files.train, test, request, unlabelled)
                    found = plan, *_load_table(plan, files.train, _format_test_path(str(test)))
            except DataError as error:
                unused[test] = _first_sentence(error)
        if not found:
            plan = _assign_column_roles(files.train, None, request, unlabelled)
            found = plan, *_load_with_test_split(plan, files.train)
    unfit = {Path(name): cause for name, cause in found[2].notes.get("not trained on", {}).items()}
    draft = _draft_excluding_files(files, sources, unfit, request, unused)
    return draft or _build_table_draft(*found, unfit | unused, request, sources[0].format_text)


def _draft_excluding_files(
    files: TableFiles,
    sources: Sequence[TableSource],
    unfit: dict[Path, str],
    request: Request,
    unused: dict[Path, str],
) -> ExperimentDraft | None:
    """Propose the experiment for a pattern without the unfit files; None if there are none, or there is no pattern."""
    others = [source.name for source in sources if Path(source.name) not in unfit]
    pattern = glob_matching_files(others) if 0 < len(others) < len(sources) else None
    return pattern and table(TableFiles(pattern, files.tests, files.others), request, unused | unfit)


def _files_with_other_columns(sources: Sequence[TableSource]) -> dict[Path, str]:
    """Return the files beside numbered clients that have other columns, such as a summary or the raw data."""
    headers = {Path(source.name): frozenset(map(_fold_name, source.names)) for source in sources}
    of_clients = [header for file, header in headers.items() if is_client_name(file.name)]
    if len(of_clients) < 2 or len(set(of_clients)) > 1:
        return {}
    return {
        file: "it has other columns than the clients" for file in headers if headers[file] != of_clients[0]
    }


# ---- reading ---------------------------------------------------------------------------------------------------------


def _open_table(path: Path, request: Request, missing: Sequence[str] | None = None) -> list[TableSource]:
    # A number would make a header of the first row that has it as a value.
    y = "" if request.target is None or is_number(request.target) else request.target
    form = CsvFormat(missing_words=None if missing is None else tuple(missing), y=y)
    sources = open_sources(str(path), form, ReadProgress())
    held = held_out_files([source.name for source in sources])
    return [source for source in sources if source.name not in held]


def _fold_name(name: str) -> str:
    return normalise_spaces_and_accents(name).casefold()


def _format_test_path(path: str) -> str:
    return path if is_test_file_path(path) else f"./{path}"


def _missing_columns(source: TableSource, names: Sequence[str]) -> list[str]:
    has = set(map(_fold_name, source.names))
    return [name for name in names if _fold_name(name) not in has and not source.implies(name)]


def _shared_column_names(sources: Sequence[TableSource]) -> list[str]:
    """Return the names of the columns, which all files must have."""
    first = sources[0]
    if isinstance(first, TextTable) and not first.is_table:
        raise DataError(f"{first.name} has no columns: its lines do not have the same number of values.")
    for source in sources[1:]:
        if _missing_columns(source, first.names) or _missing_columns(first, source.names):
            raise DataError(
                f"{first.name} and {source.name} have different columns. Give one of them, or join them into one table."
            )
    distinct = len(set(map(normalise_spaces_and_accents, first.names))) == len(set(first.names))
    nested = set(first.only_by_name) & set(first.unusable)  # their parts are columns
    return [
        normalise_spaces_and_accents(name) if distinct else name for name in first.names if name not in nested
    ]


def _survey_columns(
    train: Path, test: Path | None, request: Request
) -> tuple[list[SurveyedColumn], dict[str, Any], SurveyedColumn | None]:
    """Survey the training and test rows together.

    Returns:
        All columns; the fields with which ``Table`` reads them so; and each row's file, if there are several.
    """
    opened = lambda missing: [
        s for path in (train, test) if path for s in _open_table(path, request, missing)
    ]
    sources = _open_table(train, request, ())
    training = len(sources)
    sources += _open_table(test, request, ()) if test else []
    first, header = sources[0], Counter(_shared_column_names(sources))
    single = [name for name, number in header.items() if number == 1]
    rows = Rows(sources, single)
    words = missing_words(rows) if first.is_text else None
    rows = Rows(opened(words), single) if words else rows
    columns = [
        survey_column(rows, name, first=not i)
        if number == 1
        else SurveyedColumn(name, None, "several columns have this name")
        for i, (name, number) in enumerate(header.items())
    ]
    if isinstance(first, (TextTable, LibsvmFile)):
        columns = [
            replace(c, flaw="it numbers rows or queries") if c.name in first.only_by_name else c
            for c in columns
        ]
    fields: dict[str, Any] = {} if words is None else {"missing_words": words}
    if isinstance(first, TextTable) and len(first.sheets) > 1:
        fields["sheet"] = first.form.sheet
    has_files = training > 1 and is_client_per_file(FILE, first)
    return columns, fields, SurveyedColumn(FILE, clients_by_file(rows, training)) if has_files else None


# ---- choosing --------------------------------------------------------------------------------------------------------


def _assign_column_roles(
    train: Path, test: Path | None, request: Request, unlabelled: set[str]
) -> _ColumnRoles:
    columns, fields, files = _survey_columns(train, test, request)
    y = _find_column(columns, "--target", request.target)
    owner = _find_column([*columns, files] if files else columns, "--clients", request.owner)
    if y and y is owner:
        raise ConfigError(f"--target and --clients both name {y.name!r}. Give two different columns.")
    asked = [c for name in dict.fromkeys(request.texts or ()) if (c := _find_column(columns, "--text", name))]
    if y in asked:
        raise ConfigError(f"--target and --text both name {request.target!r}. Give two different columns.")
    splits = [c for c in columns if c not in (y, owner, *asked) and column_roles.is_split_column(c)]
    free = [c for c in columns if c not in (y, owner, *splits, *asked)]
    y, why = (y, "as asked") if y else column_roles.target(free, unlabelled) or (None, "")
    free = [c for c in free if c is not y]
    if not (owner or request.number):
        owner = column_roles.choose_client_column(column_roles.likeliest_client_column(free), files)
    free = [c for c in free if c is not owner]
    read = propose_for_text_columns.guess_text_columns(free) if request.texts is None else asked
    features = [] if read else [c for c in free if not c.flaw]
    left_out = {c.name: _exclusion_reason(c, text=bool(read)) for c in free if c not in (*features, *read)}
    if y is None or not (features or read):
        what = f"no column from which to predict {y.name!r}" if y else "no column to predict"
        reasons = "".join(f" {text}." for text in _group_by_cause(left_out))
        other = f" {owner.name}: names the clients; with --clients 10 it is an input." if owner else ""
        raise (DataError if y else NoTarget)(f"{train} has {what}.{reasons}{other}")
    split = None if test else next(filter(column_roles.is_usable_test_marker, splits), None)
    cause = (
        "another source has the test rows"
        if test or split
        else "Table.test needs just the words train and test"
    )
    left_out |= {c.name: f"it divides the rows, but {cause}" for c in splits if c is not split}
    plan = _ColumnRoles(y, why, column_roles.has_classes(y), owner, split, features, left_out, fields, read)
    for column in [c for c in features if column_roles.is_target_duplicate(c, y, classes=plan.classes)]:
        plan.exclude_input(column, f"it is {y.name} in another form")
    kept_n = ~_incomplete_row_mask(plan)
    for column in [c for c in features if c.missing_n[kept_n].all()]:
        plan.exclude_input(column, "it has values only in rows without a target or client")
    if read:
        plan.fields |= propose_for_text_columns.fields(read, request)
    return plan


def _exclusion_reason(column: SurveyedColumn, *, text: bool) -> str:
    """Return why a column is no input, of a network that reads a text or of one that does not."""
    if column.flaw == TEXT:
        return f"free text; --text {'chooses the columns to read' if text else 'predicts from it instead'}"
    return column.flaw or "the encoder reads text alone; --text none predicts from such columns instead"


def _find_column(columns: Sequence[SurveyedColumn], option: str, name: str | None) -> SurveyedColumn | None:
    """Return the column that an option names."""
    if name is None:
        return None
    alike = [c for c in columns if c.name == name] or [
        c for c in columns if _fold_name(c.name) == _fold_name(name)
    ]
    if not alike and name.removeprefix("-").isdecimal():
        number = int(name)
        if not 0 < abs(number) <= len(columns):
            raise ConfigError(
                f"{option} is {number}, but the columns count from 1 to {len(columns)}. The last is also {option} -1."
            )
        alike = [columns[number - 1 if number > 0 else number]]
    if not alike:
        header = [c.name for c in columns]
        hint = "".join(f"Did you mean {close!r}? " for close in difflib.get_close_matches(name, header, n=1))
        raise ConfigError(
            f"{option} {name!r} is not a column. {hint}The table has {abbreviate_names(header, 20)}."
        )
    column = alike[0]
    if len(column.rows_K) < 2:
        raise DataError(f"{option} {name!r} cannot be used: {column.error or f'{column.flaw}.'}")
    return column


def _incomplete_row_mask(plan: _ColumnRoles) -> np.ndarray:
    """Return the rows without target, client or text, [n] bool. A test file needs no client."""
    gaps = [c.missing_n for c in (plan.y, plan.owner) if c and (c is plan.y or c.name != FILE)]
    if plan.texts:
        gaps.append(np.all([c.missing_n for c in plan.texts], axis=0))
    return np.any(gaps, axis=0)


def _choose_missing_policy(plan: _ColumnRoles) -> str | None:
    """Return the value of ``Table.missing`` that keeps the most rows; None if no value is missing."""
    lost_n = _incomplete_row_mask(plan)
    if any(column.missing_n[~lost_n].any() for column in plan.features):
        return "median"
    return "drop" if lost_n.any() else None


def _load_with_test_split(plan: _ColumnRoles, train: Path) -> tuple[dict[str, Any], Dataset]:
    """Load the table with the test rows that a column marks, or else with a share."""
    if plan.split:
        try:
            return _load_table(plan, train, plan.split.name)
        except DataError as error:
            plan.left_out[plan.split.name] = f"it divides the rows, but {_first_sentence(error)}"
            plan.split = None
    try:
        with strip_field_advice():
            return _load_table(plan, train, None)
    except DataError as error:
        raise DataError(f"With the target {plan.y.name!r} ({plan.why}; --target chooses): {error}") from None


def _load_table(plan: _ColumnRoles, train: Path, test: str | None) -> tuple[dict[str, Any], Dataset]:
    """Return the fields of ``Table`` and the data that they give."""
    y, owner, features = plan.y, plan.owner, plan.features
    either = isinstance(y.values, NumericColumn) and (y.whole or plan.classes)
    fields = {
        "path": str(train),
        "y": y.name,
        "clients": owner and owner.name,
        "features": [c.name for c in features] if plan.left_out else None,
        "test": test
        or (propose_for_text_columns.choose_test_fraction(len(y.value_n)) if plan.texts else None),
        "categories": [c.name for c in (*features, y) if c.coded],
        "target": ("classes" if plan.classes else "numbers") if either else None,
        "standardize_y": not plan.classes,
        "missing": _choose_missing_policy(plan),
        "min_rows": FEW if owner and owner.rows_K.min() < FEW <= owner.rows_K.max() else None,
    }
    fields = {name: value for name, value in fields.items() if value} | plan.fields
    return fields, Table(**fields).load()


# ---- telling ---------------------------------------------------------------------------------------------------------


def _build_table_draft(
    plan: _ColumnRoles,
    fields: Mapping[str, Any],
    data: Dataset,
    unused: Mapping[Path, str],
    request: Request,
    recognised: str,
) -> ExperimentDraft:
    y, notes, test = plan.y, data.notes, fields.get("test")
    read, training, tested = (notes["rows"][name] for name in ("read", "training", "test"))
    if plan.owner:
        partition, clients = (
            [ExplainedField("name", "ByGroup", "clients come from the data")],
            len(data.owners),
        )
        each = "file" if plan.owner.name == FILE else f"value of {plan.owner.name}"
        who = f"{clients:,}, one for each {each}"
    else:
        clients = request.number or max(2, min(20, read // 50))
        partition, who = random_partition_fields(clients, classes=plan.classes)
        who += "; --clients file makes each file a client" if len(notes["files"]) > 2 else ""
    shown: dict[str, Any] = {"path": request.path_text(Path(fields["path"]))}
    if plan.texts:
        shown["tokenizer"] = propose_for_text_columns.tokenizer_config(fields["tokenizer"], request)
    if plan.split:
        where = f"marked by the column {test}"
    elif isinstance(test, str):
        shown["test"] = _format_test_path(request.path_text(Path(test)))
        where = f"in {shown['test']}"
    else:
        where = "drawn at random"
    causes = [
        *(
            ["a missing value that cannot be filled"]
            if "with missing values" in notes["usage"]["rows"]["left out"]
            else []
        ),
        *([f"a client with fewer than {FEW} rows"] if "min_rows" in fields else []),
    ]
    dropped = read - training - tested
    chosen = [
        ("format", recognised),
        ("target", f"{y.name} ({plan.why})"),
        ("task", _describe_task(plan, notes)),
        ("clients", who),
        ("test", f"{tested:,} of {training + tested:,} rows, {where}"),
        ("inputs", abbreviate_names([c.name for c in plan.texts or plan.features], 20)),
        *(propose_for_text_columns.report(shown["tokenizer"], notes, request) if plan.texts else []),
        *(
            [("files", abbreviate_names([request.path_text(Path(f)) for f in notes["files"]], 3))]
            if len(notes["files"]) > 1
            else []
        ),
        *(
            [("missing", f"cells with {abbreviate_names([*map(repr, fields['missing_words'])], 10)}")]
            if fields.get("missing_words")
            else []
        ),
        *([("sheet", fields["sheet"])] if "sheet" in fields else []),
        *(("left out", text) for text in _group_by_cause(plan.left_out)),
        *([("left out", f"{dropped:,} of {read:,} rows, for {' or '.join(causes)}")] if dropped else []),
        *(
            ("left out", text)
            for text in _group_by_cause({request.path_text(file): why for file, why in unused.items()}, 5)
        ),
        *(("check", text) for text in _describe_target_leaks(plan)),
    ]
    if len(notes["files"]) > 2 and has_replicated_rows(hash_rows([data.x_train, data.y_train])):
        chosen.append(
            ("check", "many rows occur several times; if the files split one table in several ways, keep one")
        )
    choices = [ExplainedField(name, value, _WHY.get(name, "")) for name, value in {**fields, **shown}.items()]
    choices = [ExplainedField("name", "Table"), *choices]
    if plan.texts:
        summary = f"Predicts {y.name} from text, with a pretrained encoder."
        return ExperimentDraft(
            choices,
            partition,
            propose_for_text_columns.MODEL,
            propose_for_text_columns.encoder_training(clients),
            summary,
            chosen,
        )
    model = [ExplainedField("name", "MLP"), ExplainedField("hidden", [64], "[] is a linear model")]
    # Squared error diverges at a learning rate that falls with the number of inputs, if these are alike.
    lr = 0.1 if plan.classes else float(f"{min(0.03, 0.5 / len(plan.features)):.1g}")
    summary = f"Predicts {y.name} from {len(plan.features)} column{'s' * (len(plan.features) > 1)}."
    return ExperimentDraft(choices, partition, model, fedavg_training(lr, clients), summary, chosen)


def _describe_task(plan: _ColumnRoles, notes: Mapping[str, Any]) -> str:
    if plan.classes:
        classes = notes["y"]["classes"]
        return f"classification, {len(classes):,} classes ({abbreviate_names([*map(str, classes)], 5)})"
    return f"regression, numbers from {np.nanmin(plan.y.value_n):,.7g} to {np.nanmax(plan.y.value_n):,.7g}"


def _describe_target_leaks(plan: _ColumnRoles) -> list[str]:
    """Return a caution if inputs give the target away. They stay, since the task may really be so easy."""
    leaks = [c for c in plan.features if column_roles.determines_target(c, plan.y, classes=plan.classes)]
    leaks = leaks or ([] if plan.classes else column_roles.find_target_summands(plan.features, plan.y))
    text = f"{plan.y.name} follows exactly from {abbreviate_names([c.name for c in leaks], 10)}"
    return [f"{text}; keep only inputs that are known before it"] if leaks else []


def _group_by_cause(causes: Mapping[str, str], most: int | None = None) -> list[str]:
    """Return a text for each cause, with the names that have it."""
    named = defaultdict[str, list[str]](list)
    for name, cause in causes.items():
        named[cause].append(name or "a column without name")
    return [f"{abbreviate_names(group, most or len(group))}: {cause}" for cause, group in named.items()]


def _first_sentence(error: DataError) -> str:
    return str(error).partition(". ")[0].rstrip(".")
