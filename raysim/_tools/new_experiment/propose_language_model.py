"""Propose a language model: for documents, which are tokenised first, and for files of tokens."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Any

from raysim._core.files.tables.structured_or_prose import detect_file_structure
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._tools.new_experiment import name_heuristics
from raysim._tools.new_experiment.commented_yaml import (
    ExperimentDraft,
    ExplainedField,
    Request,
    TrainingDraft,
    random_partition_fields,
)
from raysim.data import Corpus
from raysim.data.tokenizers.pretrained import size_of, tokenizer_from_path_or_hub
from raysim.data.tokens import read_documents, tokenizing
from raysim.data.tokens.token_folder import Record

_LENGTH, _TEST_TOKENS, _WORKERS = 64, 4096, 4
_STEPS, _BATCH, _ROUNDS = 10, 4, 20
_LOOKED_AT = 200  # rows, or files


def first_rows(path: Path) -> list[dict[str, Any]]:
    """Return the first rows of JSON Lines or Parquet at a path; [] for other data."""
    with contextlib.suppress(DataError):
        for source in read_documents.find_document_files([str(path)])[0]:
            if source.kind != "text":
                return [
                    row
                    for _, row in itertools.islice(read_documents.DocumentReader().rows(source), _LOOKED_AT)
                ]
    return []


def text_column(rows: list[dict[str, Any]]) -> str | None:
    """Return the column of rows that seems to hold documents; None if none does."""
    spaces: dict[str, int] = {}
    for row in rows:
        for name, value in row.items():
            if isinstance(value, str):
                spaces[name] = spaces.get(name, 0) + value.count(" ")
    called = [name for name in spaces if name == "text"] or [
        n for n in spaces if name_heuristics.name_ends_with_word(n, ("text", "content"))
    ]
    fitting = called or [name for name, count in spaces.items() if count >= 3 * len(rows)]
    return fitting[0] if len(fitting) == 1 else None


def has_only_plain_text(path: Path) -> bool:
    """Return whether a path has only plain texts, in files that are named so."""
    try:
        found, others = read_documents.find_document_files([str(path)])
    except DataError:
        return False
    if others or not all(
        source.kind == "text" and read_documents.has_text_suffix(source.file) for source in found
    ):
        return False
    return not any(detect_file_structure(source.file) for source in found[:_LOOKED_AT])


def draft_from_documents(
    path: Path, request: Request, tokenizer: str | None, progress: Callable[[str], None]
) -> ExperimentDraft:
    """Tokenise documents into a folder beside the experiment, and propose a language model for it.

    Raises:
        ConfigError: the request is for a table.
        DataError: the documents cannot be read.
    """
    _require_no_labels(request, texts=1)
    rows = first_rows(path)
    column = request.texts[0] if request.texts else text_column(rows)
    folder = request.beside / f"{path.resolve().name.partition('.')[0]}_tokens"
    record = tokenizing.tokenize([str(path)], folder, tokenizer, column, progress)
    draft = draft_from_tokens(folder, Request(request.beside, number=request.number), None)
    where = f" in the column {record.column}" if rows else ""
    draft.chosen = [
        ("format", f"{record.documents:,} documents{where}, tokenised into {request.path_text(folder)}"),
        *draft.chosen,
    ]
    return draft


def draft_from_tokens(path: Path, request: Request, tokenizer: str | None) -> ExperimentDraft:
    """Propose a language model for a folder of ``raysim tokenize``, or for other tokens and their tokenizer.

    Raises:
        ConfigError: the request is for a table, or names a tokenizer that the folder does not need.
        DataError: the tokens cannot be read.
    """
    _require_no_labels(request, texts=0)
    record = Record.of(path if path.is_dir() else path.parent)
    if record and tokenizer:
        raise ConfigError(f"{path} has its tokenizer, {record.tokenizer}. Leave out --tokenizer.")
    vocabulary = size_of(tokenizer_from_path_or_hub(tokenizer).loaded()) if tokenizer else None
    clients = request.number or _WORKERS
    # A small text must still give each worker a few windows.
    counts = record.tokens if record else {}
    length = min(
        _LENGTH, counts.get("train", 1 << 40) // (4 * clients), min(counts.values(), default=1 << 40) - 1
    )
    if length < 1:
        raise DataError(f"{path} has too few tokens for {clients} clients and a test. It needs more text.")
    loaded = Corpus(str(path), vocabulary, length, test_tokens=_TEST_TOKENS).load()
    note = loaded.notes["corpus"]
    data = [
        ExplainedField("name", "Corpus"),
        ExplainedField("path", request.path_text(path)),
        *([ExplainedField("vocabulary", vocabulary, f"of {tokenizer}")] if vocabulary else []),
        ExplainedField("length", length, "tokens in a window"),
        ExplainedField("test_tokens", _TEST_TOKENS, "for each evaluation"),
    ]
    model = [
        ExplainedField("name", "Decoder", "like Llama"),
        ExplainedField("width", 64, "small enough for a CPU"),
        ExplainedField("depth", 2),
        ExplainedField("tied", True, "the embedding also computes the scores"),
    ]
    partition, who = random_partition_fields(clients, classes=False)
    budget = clients * _ROUNDS * _STEPS * _BATCH * length
    chosen = [
        ("tokenizer", f"{record.tokenizer if record else tokenizer}, with {loaded.outputs:,} tokens"),
        ("training", f"on {budget:,} tokens, drawn from {note['tokens']:,}"),
        ("clients", who),
        (
            "test",
            f"{note['test_tokens']:,} tokens of {', '.join(note['test_files']) or 'the end of the corpus'}",
        ),
    ]
    return ExperimentDraft(
        data, partition, model, _language_model_training(), "Predicts the next token of documents.", chosen
    )


def _require_no_labels(request: Request, texts: int) -> None:
    if request.target or request.owner or request.encoder or len(request.texts or ()) > texts:
        raise ConfigError(
            "A language model predicts the next token of one text, and its clients are random shares. Leave out "
            "--target and --encoder, give --clients a number, and give --text only for the one column of documents."
        )


def _language_model_training() -> TrainingDraft:
    local = [
        ExplainedField(
            "optimizer", {"name": "AdamW", "lr": 0.005, "beta2": 0.95}, "lower lr for a wider model"
        ),
        ExplainedField("steps", _STEPS, "steps of a client in each round"),
        ExplainedField("batch_size", _BATCH),
        ExplainedField("shuffle", "across rounds", "no window repeats before all were seen"),
        ExplainedField("clip_norm", 1.0),
        ExplainedField("keep_state", True, "Adam's moments last across rounds"),
    ]
    rest = [
        ExplainedField("rule", "Averaging", "the momentum of DiLoCo needs a longer run"),
        ExplainedField("rounds", _ROUNDS),
        ExplainedField("evaluate_every", 5),
    ]
    return TrainingDraft(local, rest, [("rule=DiLoCo rounds=200", "change anything by its path")])
