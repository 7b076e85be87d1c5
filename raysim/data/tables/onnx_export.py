"""Builds one ONNX model that predicts from a table's raw columns: it holds the encoding, network and class names."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import onnx
from onnx import TensorProto, compose, helper, numpy_helper

from raysim._clients.neural_network.logits_detection import Scores
from raysim._core.files.tables.column_type_inference import MISSING
from raysim._core.files.tables.number_parsing import strip_float_suffix
from raysim.data.tables.append_predictions import prediction_column_name, unused_column_name
from raysim.data.tables.predict_new_rows import complete
from raysim.data.tables.write_predict_script import write_script

if TYPE_CHECKING:
    from raysim.data.tables.tabular_data import Table

_LABELS = "ai.onnx.ml"


class _OnnxGraphBuilder:
    """Nodes and constants of the program being built, whose inputs have the names of these columns."""

    def __init__(self, columns: list[str]) -> None:
        self.columns = columns
        # Begins the names of all inner values, and that of no column:
        self.inner = "/" * (1 + max(len(name) - len(name.lstrip("/")) for name in columns))
        self.nodes, self.constants = list[onnx.NodeProto](), list[onnx.TensorProto]()

    def add(
        self, operator: str, *given: str | np.ndarray | np.generic, name: str = "", **options: Any
    ) -> str:
        """Add a node and return the name of its output.

        Args:
            operator: of ONNX.
            given: its inputs, names of others' outputs or constants.
            name: of its output.
            options: its attributes.
        """
        names = [value if isinstance(value, str) else self._add_constant(value) for value in given]
        name = name or f"{self.inner}{len(self.nodes)}"
        self.nodes.append(helper.make_node(operator, names, [name], **options))
        return name

    def _add_constant(self, value: np.ndarray | np.generic) -> str:
        name = f"{self.inner}constant {len(self.constants)}"
        self.constants.append(numpy_helper.from_array(np.asarray(value), name))
        return name


def write(folder: Path, network: Path, table: Table, notes: Mapping[str, Any], scores: Scores) -> None:
    """Write model.onnx, which takes a table's columns by name, and predict.py, which applies it to files.

    A column of numbers is an input float64 [rows], NaN where a value is missing; one of words is an input string
    [rows], "" where one is missing. The outputs are "predicted NAME" and, for classes, "probabilities" [rows, classes].
    If an input has such a name, the output's ends in an underscore.
    Rows that lack a number get no prediction, unless the training filled missing numbers.

    Args:
        folder: an existing folder.
        network: the network alone, as ONNX.
        table: the table it was trained on.
        notes: ``Dataset.notes`` of the training rows.
        scores: what the network returns.
    """
    graph = _OnnxGraphBuilder([note["column"] for note in notes["features"]])
    net = compose.add_prefix(onnx.load(network), f"{graph.inner}network/")
    inputs = list[onnx.ValueInfoProto]()
    parts: dict[str, list[str]] = {"numbers": [], "categories": []}
    for note in notes["features"]:
        is_text = "categories" in note
        kind = TensorProto.STRING if is_text else TensorProto.DOUBLE
        inputs.append(helper.make_tensor_value_info(note["column"], kind, ["rows"]))
        if is_text and table.encode == "integers":
            parts["categories"].append(_add_categorical_column(graph, table, note))
        elif is_text:
            number = np.arange(1, len(note["categories"]) + 1)[None]
            same = graph.add("Equal", _add_categorical_column(graph, table, note), number)
            parts["numbers"].append(graph.add("Cast", same, to=TensorProto.FLOAT))
        else:
            parts["numbers"].append(_add_numeric_column(graph, note))
    joined = {name: graph.add("Concat", *given, axis=1) for name, given in parts.items() if given}
    for given in net.graph.input:
        name = given.name.rpartition("/")[2] if len(net.graph.input) > 1 else next(iter(joined))
        graph.add("Identity", joined[name], name=given.name)
    graph.nodes.extend(net.graph.node)
    graph.constants.extend(net.graph.initializer)
    numbers = graph.add("Cast", next(iter(joined.values())), to=TensorProto.FLOAT)
    is_nan = graph.add("Cast", graph.add("IsNaN", numbers), to=TensorProto.FLOAT)
    incomplete = graph.add("Cast", graph.add("ReduceMax", is_nan, np.array([1])), to=TensorProto.BOOL)
    outputs = _add_prediction_outputs(graph, net.graph.output[0], incomplete, notes["y"], scores)
    program = helper.make_model(
        helper.make_graph(graph.nodes, "table", inputs, outputs, graph.constants),
        opset_imports=[
            *(o for o in net.opset_import if o.domain != _LABELS),
            helper.make_opsetid(_LABELS, 3),
        ],
        ir_version=net.ir_version,
        functions=net.functions,
    )
    onnx.checker.check_model(program)
    onnx.save(program, folder / "model.onnx")
    write_script(folder, complete(notes, table))


def _add_numeric_column(graph: _OnnxGraphBuilder, note: Mapping[str, Any]) -> str:
    """Add the standardisation of a column of numbers, [rows, 1] float32."""
    value = graph.add("Unsqueeze", note["column"], np.array([1]))
    if "missing" in note:
        value = graph.add("Where", graph.add("IsNaN", value), np.float64(note["missing"]), value)
    centred = graph.add("Sub", value, np.float64(note.get("mean", 0.0)))
    return graph.add(
        "Cast", graph.add("Div", centred, np.float64(note.get("std", 1.0))), to=TensorProto.FLOAT
    )


def _add_categorical_column(graph: _OnnxGraphBuilder, table: Table, note: Mapping[str, Any]) -> str:
    """Add the numbers of a column's categories, [rows, 1] int64; 0 for unknown ones."""
    number = dict[str, int]()
    for i, word in enumerate(note["categories"]):
        if word is not None:
            whole = strip_float_suffix(word)
            number |= dict.fromkeys((word, whole, f"{whole}.0" if whole.isdecimal() else word), i + 1)
    if None in note["categories"]:
        missing = MISSING if table.missing_words is None else ["", *table.missing_words]
        number = dict.fromkeys(missing, len(note["categories"])) | number
    numbers = {"keys_strings": list(number), "values_int64s": list(number.values()), "default_int64": 0}
    return graph.add(
        "Unsqueeze", graph.add("LabelEncoder", note["column"], domain=_LABELS, **numbers), np.array([1])
    )


def _add_prediction_outputs(
    graph: _OnnxGraphBuilder,
    out: onnx.ValueInfoProto,
    incomplete: str,
    y_note: Mapping[str, Any],
    scores: Scores,
) -> list[onnx.ValueInfoProto]:
    """Add the prediction in words or the column's unit, and for classes their probabilities.

    Args:
        graph: to add to.
        out: the network's output.
        incomplete: a mask [rows, 1] of rows without prediction.
        y_note: the notes about the predicted column.
        scores: what the output means.
    """
    name = unused_column_name(prediction_column_name(y_note), graph.columns)
    shares = unused_column_name("probabilities", graph.columns)
    none = np.float32(np.nan)
    flat = np.array([-1])
    if "classes" not in y_note:
        value = graph.add("Where", incomplete, none, graph.add("Reshape", out.name, np.array([-1, 1])))
        graph.add("Reshape", value, flat, name=name)
        return [helper.make_tensor_value_info(name, TensorProto.FLOAT, ["rows"])]
    classes = [str(word) for word in y_note["classes"]]
    width = [dim.dim_value for dim in out.type.tensor_type.shape.dim][1:]
    score = out.name
    if scores is Scores.SIGMOIDS:  # as in ``Scores.logits``
        score = graph.add("Clip", score, np.float32(1e-7), np.float32(1 - 1e-7))
        score = graph.add("Div", score, graph.add("Sub", np.float32(1), score))
    if scores in (Scores.SIGMOIDS, Scores.PROBABILITIES):
        score = graph.add("Log", graph.add("Max", score, np.float32(1e-30)))
    if width in ([], [1]):  # of BinaryCrossEntropy: the second class against the first
        second = graph.add("Reshape", score, np.array([-1, 1]))
        score = graph.add("Concat", graph.add("Sub", second, second), second, axis=1)
    share = graph.add("Softmax", score, axis=1)
    graph.add("Where", incomplete, none, share, name=shares)
    best = graph.add("Where", incomplete, np.int64(-1), graph.add("ArgMax", score, axis=1))
    words = {"keys_int64s": list(range(len(classes))), "values_strings": classes, "default_string": ""}
    graph.add("LabelEncoder", graph.add("Reshape", best, flat), name=name, domain=_LABELS, **words)
    return [
        helper.make_tensor_value_info(name, TensorProto.STRING, ["rows"]),
        helper.make_tensor_value_info(shares, TensorProto.FLOAT, ["rows", len(classes)]),
    ]
