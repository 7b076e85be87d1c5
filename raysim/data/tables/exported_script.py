"""Predict the rows of a table.

    python predict.py rows.csv > predictions.csv

It needs model.onnx, notes.json and the folder table_reader beside it, and: pip install onnxruntime pandas pyarrow
For .xlsx files it also needs openpyxl, and for ARFF and libsvm files scikit-learn.
"""

import json
import sys
import warnings
from pathlib import Path

import numpy as np
from onnxruntime import InferenceSession

from raysim._core.files.tables.column_arrays import CategoricalColumn
from raysim._core.files.tables.joined_rows import open_table_sources, strip_field_advice
from raysim._core.files.tables.parquet_and_dataframes import ReadProgress
from raysim._core.plugin import DataError
from raysim.data.tables import append_predictions

UNKNOWN = "\ufffd unknown"


def main(paths: list[Path], folder: Path) -> None:
    """Print the rows of some files with their predictions."""
    notes = json.loads((folder / "notes.json").read_text(encoding="utf-8"))
    for path in paths:
        if not path.exists():
            raise DataError(f"No file at {path.absolute()}.")
    with strip_field_advice():
        form = append_predictions.csv_format_from_notes(notes)
        sources = [source for path in paths for source in open_table_sources(path, form, ReadProgress())]
        frame, columns = append_predictions.read(sources, notes)
    inputs = {}
    for column, note in zip(columns, notes["features"], strict=True):
        if isinstance(column, CategoricalColumn):
            words = np.array([UNKNOWN, *(word or "" for word in note["categories"])], object)
            inputs[column.name] = words[append_predictions.category_codes(column, note)]
        else:
            inputs[column.name] = column.value_n
    out = InferenceSession(folder / "model.onnx").run(None, inputs)[-1]  # probabilities, or predicted numbers
    append_predictions.write(append_predictions.with_predictions(frame, np.asarray(out), notes["y"]), notes)


if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] in ("-h", "--help"):
        sys.exit(__doc__)
    with warnings.catch_warnings():
        warnings.showwarning = lambda message, *_: sys.stderr.write(f"Warning: {message}\n")
        try:
            main([Path(name).expanduser() for name in sys.argv[1:]], Path(__file__).parent)
        except (DataError, OSError) as error:
            sys.exit(f"Error: {error}")
