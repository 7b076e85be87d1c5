"""Propose what a table with free text needs: its columns, a pretrained encoder, a length, and training that suits."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.interfaces import DataError
from raysim._tools.new_experiment import column_roles, name_heuristics
from raysim._tools.new_experiment.column_survey import TEXT, SurveyedColumn
from raysim._tools.new_experiment.commented_yaml import COHORT, ExplainedField, Request, TrainingDraft, cohort
from raysim.data.tables.required_columns import CategoricalColumn
from raysim.data.tokenizers import Pretrained
from raysim.data.tokenizers.pretrained import TokenizerNotLoaded, tokenizer_from_path_or_hub

ENGLISH = "sentence-transformers/all-MiniLM-L6-v2"
MULTILINGUAL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
MODEL = (
    ExplainedField("name", "LoRA", "freezes the encoder, and trains small adapters"),
    ExplainedField("model", "TextEncoder", "the network that data.tokenizer names, with a new head"),
    ExplainedField("rank", 8),
    ExplainedField("targets", ["*.layer*"], "layers with adapters"),
    ExplainedField("trained", ["*classifier.*"], "the head is trained in full"),
)
_SHORTEST, _LONGEST = 32, 256  # limits of the length
_WHOLE = 0.99  # share of the texts that the length should leave whole
_TESTED = 1000  # rows
_FOREIGN = 0.01  # share of letters outside ASCII from which texts are hardly English


def guess_text_columns(columns: Sequence[SurveyedColumn]) -> list[SurveyedColumn]:
    """Return the columns of text to predict from, the shortest first; [] if the table is about its other columns."""
    texts = [c for c in columns if c.flaw == TEXT and c.missing_n.mean() < 0.9]
    called = [c for c in texts if name_heuristics.name_ends_with_word(c.name, name_heuristics.TEXTS)]
    main = any(
        name_heuristics.name_ends_with_word(c.name, name_heuristics.MAIN_TEXTS) and c.missing_n.mean() < 0.5
        for c in texts
    )
    if not main and any(not c.flaw for c in columns):
        return []
    # Beside a review, an address or a product's name looks like text too. The end of a long text may be cut.
    return sorted(called or texts, key=lambda c: sum(map(len, _sample_column_texts(c))))


def fields(columns: Sequence[SurveyedColumn], request: Request) -> dict[str, Any]:
    """Return the fields of ``Table`` for these columns of text.

    Raises:
        ConfigError: transformers is not installed.
        DataError: the tokenizer cannot be loaded.
    """
    sample = ["\n".join(row) for row in zip(*map(_sample_column_texts, columns), strict=True) if any(row)]
    letters = [letter.isascii() for text in sample for letter in text[:1000] if letter.isalpha()]
    source = request.encoder or (MULTILINGUAL if letters.count(False) > _FOREIGN * len(letters) else ENGLISH)
    tokenizer = tokenizer_from_path_or_hub(source)
    try:
        most = min(_LONGEST, tokenizer.loaded().model_max_length)
    except DataError as error:
        cause = error.reason if isinstance(error, TokenizerNotLoaded) else error
        raise DataError(
            f"{cause} Without internet access, save the network and its tokenizer elsewhere with save_pretrained, copy "
            "the folder here and give it as --encoder."
        ) from None
    needed = np.quantile([len(own) for own in tokenizer.fit([]).single(sample, most)], _WHOLE)
    return {
        "text": columns[0].name if len(columns) == 1 else [c.name for c in columns],
        "tokenizer": tokenizer,
        "length": min(most, max(_SHORTEST, 16 * math.ceil(needed / 16))),
    }


def _sample_column_texts(column: SurveyedColumn) -> list[str]:
    """Return a column's text in some rows, the same for all columns; "" for missing values."""
    row_m = column_roles.evenly_sampled_rows(np.ones(len(column.value_n), bool))
    if isinstance(column.values, CategoricalColumn):
        return [column.values.words[k] if k >= 0 else "" for k in column.values.code_n[row_m]]
    return ["" if np.isnan(value) else f"{value:g}" for value in column.value_n[row_m]]


def tokenizer_config(tokenizer: Pretrained, request: Request) -> dict[str, str]:
    """Return a tokenizer as the experiment's file has it."""
    if tokenizer.folder:
        return {"name": "Pretrained", "folder": request.path_text(expand_user_path(tokenizer.folder))}
    return {"name": "Pretrained", "hub": str(tokenizer.hub)}


def report(tokenizer: Mapping[str, str], notes: Mapping[str, Any], request: Request) -> list[tuple[str, str]]:
    """Return what was chosen for the text, as topic and text."""
    source, texts = tokenizer.get("hub") or tokenizer["folder"], notes["texts"]
    if request.encoder:
        why = "as asked"
    elif source == ENGLISH:
        why = f"for English; for other languages give --encoder {MULTILINGUAL}"
    else:
        why = "for many languages, since the texts do not look English; --encoder chooses"
    rows = notes["rows"]["training"] + notes["rows"]["test"]
    cut = f"which cuts {texts['cut']:,} of {rows:,} texts" if texts["cut"] else "which cuts no text"
    return [("encoder", f"{source} ({why})"), ("length", f"{texts['length']} tokens, {cut}")]


def choose_test_fraction(rows: int) -> float | None:
    """Return ``Table.test`` for a table so large that a fifth of it would take longer than training; else None."""
    return float(f"{_TESTED / rows:.1g}") if rows > 10 * _TESTED else None


def encoder_training(clients: int) -> TrainingDraft:
    """Return settings that train on some 4,000 texts, which takes minutes on a CPU.

    People mostly write texts of a few classes. Over several local steps a new head learns just that, so clients take
    one step, and the server runs Adam.
    """
    local = [
        ExplainedField("optimizer", {"name": "SGD", "lr": 0.1}),
        ExplainedField("steps", 1, "more steps need clients with similar labels"),
        ExplainedField("batch_size", 8 * COHORT // min(clients, COHORT)),
    ]
    rest = [
        ExplainedField(
            "rule",
            {"name": "Averaging", "server": {"name": "Adam", "lr": 0.002}},
            "FedAdam; its lr matters most",
        ),
        *cohort(clients),
        ExplainedField("rounds", 50),
        ExplainedField("evaluate_every", 10),
        ExplainedField("execution", {"block": 1}, "so that actors can share the clients of a round"),
    ]
    changes = [("rounds=200", "change anything by its path"), ("placement.actors=2", "use two cores")]
    return TrainingDraft(local, rest, changes)
