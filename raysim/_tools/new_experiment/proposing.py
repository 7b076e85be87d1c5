"""Inspect a user's data and propose a first experiment."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np

from raysim._core.files.tables.csv_files import CsvFile
from raysim._core.files.tables.dialect import CsvFormat
from raysim._core.files.tables.extensions import COMPRESSED
from raysim._core.files.tables.joined_rows import strip_field_advice
from raysim._core.files.tables.parquet_and_dataframes import ReadProgress
from raysim._core.files.tables.structured_or_prose import NO_TABLES, detect_file_structure
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._tools.new_experiment import column_roles, find_train_and_test_files, propose_language_model
from raysim._tools.new_experiment.commented_yaml import (
    ExperimentDraft,
    ExplainedField,
    Request,
    fedavg_training,
    random_partition_fields,
)
from raysim._tools.new_experiment.name_heuristics import are_table_shards
from raysim._tools.new_experiment.propose_for_images import images
from raysim._tools.new_experiment.propose_for_leaf import leaf, leaf_folder
from raysim._tools.new_experiment.propose_for_tables import NoTarget, table
from raysim._tools.new_experiment.recognise_known_datasets import (
    draft_for_standard_images,
    has_token_file_name,
)
from raysim.data.common.numpy_archives import is_archive
from raysim.data.image_folder import is_hidden, is_image
from raysim.data.tables.config_field_types import TABLES
from raysim.data.tables.one_client_per_file import FILE
from raysim.data.tokens.megatron_index_files import is_megatron_prefix
from raysim.data.tokens.token_folder import RECORD
from raysim.data.tokens.tokenizing import USUAL

KINDS = (
    "a table (separated values, JSON, ARFF or libsvm, also compressed, .xlsx, .parquet, or a folder of them), a folder "
    "of images with a folder for each class, a folder of LEAF, a text (.txt), documents or tokens for a "
    "language model, or arrays (.npz, or a folder with one for each client)"
)
_PLAIN = (".txt", ".txt.gz")


def propose(
    path: Path,
    beside: Path,
    target: str | None = None,
    clients: str | None = None,
    texts: Sequence[str] = (),
    encoder: str | None = None,
    tokenizer: str | None = None,
    progress: Callable[[str], None] = lambda line: None,
) -> ExperimentDraft:
    """Propose an experiment for a file or folder.

    Args:
        path: the data.
        beside: folder of the experiment's file, against which its paths are resolved.
        target: the column to predict or its number, or one of the classes of images; None to guess.
        clients: their number, the column that names them, or the folder of one; None to guess.
        texts: the columns of text to predict from, or "none"; () to guess.
        encoder: name or folder of the pretrained network for a text; None to choose one.
        tokenizer: name or folder of a tokenizer, which asks for a language model; None to guess.
        progress: receives lines while documents are tokenised into a folder in ``beside``.

    Raises:
        DataError: the file does not exist, or is not a kind of data that raysim can read.
        ConfigError: target or clients do not fit the data.
    """
    if not (path.exists() or is_megatron_prefix(path)):
        raise DataError(f"{path} does not exist. Give {KINDS}.")
    if path.is_file() and not path.stat().st_size:
        raise DataError(f"{path} is empty: it has no columns and no text. Write it again.")
    number = int(clients) if clients and clients.removeprefix("-").isdecimal() else None
    if number is not None and number < 1:
        raise ConfigError(f"--clients is {number}. Give at least 1, or the column that names the clients.")
    named = () if list(texts) == ["none"] else tuple(texts) or None
    request = Request(beside, target, None if number else clients, number, named, encoder)
    tokens = has_token_file_name(path)
    if (path / RECORD).is_file() or (tokens and (tokenizer or (path.parent / RECORD).is_file())):
        return propose_language_model.draft_from_tokens(path, request, tokenizer)
    draft = None if tokenizer else _draft_unless_documents(path, request)
    if draft is None:
        return propose_language_model.draft_from_documents(path, request, tokenizer, progress)
    fields = {choice.name for choice in draft.data}
    # Documents often come with a source or a length, which look like a target.
    if (
        "text" in fields
        and column_roles.LAST in dict(draft.chosen)["target"]
        and propose_language_model.first_rows(path)
    ):
        doubt = f"the target is a guess; for a language model of the texts, give --tokenizer {USUAL}"
        draft.chosen = [*draft.chosen, ("check", doubt)]
    if (named and "text" not in fields) or (encoder and "tokenizer" not in fields):
        raise ConfigError(
            f"--text and --encoder are for a table's column of free text, but none of {path} is used. Name one with "
            "--text, or leave these options out."
        )
    return draft


def _draft_unless_documents(path: Path, request: Request) -> ExperimentDraft | None:
    """Return the proposal for the data's kind; None if there is nothing to predict in them but their text."""
    try:
        with strip_field_advice():  # there is no file yet in which to set them
            return _draft_by_format(path, request)
    except DataError as error:
        if request.target or request.owner or request.encoder or request.texts == ():
            raise
        rows = propose_language_model.first_rows(path)
        # Any other flaw of a table must be reported: a language model in its place would hide it.
        unlabelled = isinstance(error, NoTarget) or len(set().union(*rows)) == 1
        if unlabelled and rows and (request.texts or propose_language_model.text_column(rows)):
            return None
        if not path.name.lower().endswith(_PLAIN) and propose_language_model.has_only_plain_text(path):
            return None
        raise


def _draft_by_format(path: Path, request: Request) -> ExperimentDraft:
    name = path.name.lower()
    if path.is_dir():
        return _draft_for_folder(path, request)
    if draft := draft_for_standard_images(path, request):
        return draft
    if name.endswith(".npz"):
        return _draft_for_arrays(path, request)
    structure = detect_file_structure(path)
    if structure in NO_TABLES:
        raise DataError(
            f"{path} is {structure}, in which raysim finds no columns. Save it as CSV, with a line for each example."
        )
    if not structure and name.endswith(_PLAIN):
        return _draft_for_text_or_table(path, request)
    if structure or name.endswith((*TABLES, *COMPRESSED, ".data", ".dat")):
        return table(find_train_and_test_files.sibling_split_files(path), request)
    raise DataError(f"{path} is of no kind that raysim reads. Give {KINDS}.")


def _draft_for_text_or_table(file: Path, request: Request) -> ExperimentDraft:
    source = CsvFile(file, CsvFormat(), ReadProgress())
    if source.is_table and (request.target or not source.may_be_prose):
        return table(find_train_and_test_files.sibling_split_files(file), request)
    draft = _draft_for_text(file, request)
    if source.is_table:
        doubt = f"lines have {len(source.names)} {source.kind}; if it is a table, give --target -1 or another column"
        draft.chosen = [*draft.chosen, ("check", doubt)]
    return draft


def _draft_for_folder(path: Path, request: Request) -> ExperimentDraft:
    if found := leaf_folder(path):
        _reject_column_options(path, request)
        return leaf(found, request)
    files = list[Path]()
    for place, folders, names in os.walk(path, followlinks=True):
        folders[:] = sorted(name for name in folders if not is_hidden(name))
        files += [Path(place) / name for name in sorted(names)]
    pictures = [file for file in files if is_image(file.name)]
    tables = [file for file in files if find_train_and_test_files.has_table_file_name(file)]
    # A few figures may lie beside tables, and a .txt file of annotations beside each image.
    if len(pictures) > 3 * sum(file.suffix.lower() != ".txt" for file in tables):
        return images(path, pictures, request)
    is_note = lambda file: (
        file.suffix.lower() == ".json"
        or (file.suffix.lower() == ".txt" and not find_train_and_test_files.has_table_content(file))
    )
    if all(map(is_note, tables)) and (draft := draft_for_standard_images(path, request)):
        return draft
    if all(file.suffix.lower() == ".txt" for file in tables):
        tables = find_train_and_test_files.filter_tables_by_content(files) or tables
    if sum(map(is_archive, files)) > len(tables):  # a summary may lie beside the clients' arrays
        try:
            return _draft_for_arrays(path, request)
        except (ConfigError, DataError):
            if all(map(is_note, tables)):
                raise
    if not tables:
        raise DataError(f"{path} has no data that raysim reads. Give {KINDS}.")
    return table(find_train_and_test_files.find_table_files(path, tables), request)


def _reject_column_options(path: Path, request: Request) -> None:
    if request.target is not None or request.owner is not None:
        raise ConfigError(
            f"{path} has no columns. Leave out --target, and give --clients a number or leave it out."
        )


def _group_partition_fields(groups: np.ndarray, each: str) -> tuple[list[ExplainedField], str, int]:
    clients = len(np.unique(groups))
    return (
        [ExplainedField("name", "ByGroup", f"each {each} is a client")],
        f"{clients:,}, one for each {each}",
        clients,
    )


def _draft_for_text(path: Path, request: Request) -> ExperimentDraft:
    from raysim.data.text import Text

    _reject_column_options(path, request)
    loaded = Text(str(path)).load()
    if loaded.groups is None or request.number:
        clients = request.number or min(10, len(loaded.x_train))
        partition, who = random_partition_fields(clients, classes=False)
    else:
        partition, who, clients = _group_partition_fields(loaded.groups, "speaker")
    model = [ExplainedField("name", "CharGRU"), ExplainedField("hidden", 64), ExplainedField("layers", 1)]
    data = [
        ExplainedField("name", "Text"),
        ExplainedField("path", request.path_text(path)),
        ExplainedField("length", 80, "characters that predict the next one"),
    ]
    chosen = [
        ("format", "plain text"),
        ("target", "the next character"),
        ("task", f"classification, {loaded.outputs:,} characters"),
        ("clients", who),
        (
            "test",
            f"{len(loaded.x_test):,} of {len(loaded.x_train) + len(loaded.x_test):,} pieces of the text",
        ),
    ]
    return ExperimentDraft(
        data,
        partition,
        model,
        fedavg_training(1.0, clients),
        "Predicts the next character of a text.",
        chosen,
    )


def _draft_for_arrays(path: Path, request: Request) -> ExperimentDraft:
    from raysim.data.npz import Npz

    by_file = path.is_dir() and request.owner == FILE
    if request.target or not by_file:
        _reject_column_options(path, request)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the finished experiment shows them
        loaded = Npz(str(path)).load()
    is_one_set = path.is_dir() and not by_file and loaded.owners and are_table_shards(list(loaded.owners))
    classes = bool(np.issubdtype(loaded.y_train.dtype, np.integer))
    if loaded.groups is None or request.number or is_one_set:
        clients = request.number or max(2, min(20, len(loaded.x_train) // 50))
        partition, who = random_partition_fields(clients, classes=classes)
    else:
        partition, who, clients = _group_partition_fields(
            loaded.groups, "file" if path.is_dir() else "value of groups"
        )
    pictures = loaded.x_train.ndim == 4
    model = (
        [ExplainedField("name", "CNN")]
        if pictures
        else [ExplainedField("name", "MLP"), ExplainedField("hidden", [64])]
    )
    data = [ExplainedField("name", "Npz"), ExplainedField("path", request.path_text(path))]
    chosen = [
        ("target", "y" if path.is_dir() else "y_train"),
        ("task", f"classification, {loaded.outputs:,} classes" if classes else "regression"),
        ("clients", who),
        ("test", f"{len(loaded.x_test):,} of {len(loaded.x_train) + len(loaded.x_test):,} examples"),
    ]
    summary = f"Learns from {len(loaded.x_train):,} examples of shape {list(loaded.x_train.shape[1:])}."
    return ExperimentDraft(data, partition, model, fedavg_training(0.1, clients), summary, chosen)
