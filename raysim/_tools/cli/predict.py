"""The ``predict`` command, which applies a trained model to new rows."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from raysim._core.files.tables.extensions import EXCEL, JSON_LINES, PARQUET
from raysim._tools.cli.export_and_check import Client, parse_client
from raysim._tools.cli.read_experiments import config_error, expand_home


def predict(
    folder: Annotated[str, typer.Argument(help="Folder of the run, a path or a URL (s3://...).")],
    rows: Annotated[
        str,
        typer.Argument(help="Rows in any format that Table reads, with the columns that the run used."),
    ],
    out: Annotated[
        Path | None, typer.Option(help="CSV file to write; default: print the predictions.")
    ] = None,
    client: Client = None,
) -> None:
    """Predict new rows with a model that was trained on a table."""
    from raysim._experiment.result import Result
    from raysim._experiment.storage.load_component import load_stored_component
    from raysim.data.tables import append_predictions, predict_new_rows

    if out is not None and expand_home(out).exists():
        raise config_error(f"{out} exists. Choose another file with --out, or delete it.")
    if out is not None and out.name.lower().endswith((*EXCEL, *JSON_LINES, *PARQUET)):
        raise config_error(f"--out writes CSV, but {out} is named like another format. Let it end in .csv.")
    result = Result.read(folder)
    predictions = result.predict(rows, parse_client(client, result))
    table = load_stored_component(result.folder or folder, "data")  # a Table, or predict() would have raised
    append_predictions.write(
        predictions, predict_new_rows.complete(result.data_notes, table), out and expand_home(out)
    )
