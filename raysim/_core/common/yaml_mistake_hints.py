"""Say what to write for a value or a key that has the usual mistakes of YAML and of other tools' files."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Any

_NUMBER = r"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?"
_OF_TEXTS = {
    _NUMBER: "Write the number without quotes.",
    "None|none|NONE|nil": "In YAML, write null.",
    rf"{_NUMBER} ?%": "Write a share as a fraction, such as 0.1 for 10 %.",
    r"\d+,\d+": "Write a number with a decimal point and no commas, or a list in brackets.",
    rf"\(?{_NUMBER}([, ]+{_NUMBER})+\)?": "Write a list in brackets and with commas, such as [64, 32].",
}
_FOR_NAME = ("type", "class", "kind", "_target_", "class_path", "algorithm", "method")


def hint_for_rejected_value(field: str, value: Any, expected: Collection[str]) -> str:
    """Return a sentence, after a space, on a value that a field has refused; "" if its mistake is not a usual one.

    Args:
        field: the field's name.
        value: the value.
        expected: the types of pydantic's errors, such as "int_type".
    """
    is_number = "int_type" in expected or "float_type" in expected
    if isinstance(value, str):
        return next((f" {cure}" for pattern, cure in _OF_TEXTS.items() if re.fullmatch(pattern, value)), "")
    if isinstance(value, tuple) and is_number and "tuple_type" not in expected:
        if field == "seeds":
            return (
                f" Give their number, such as seeds: {len(value)}. They count up from the experiment's seed."
            )
        return " To try several values, list them in a sweep, as in sweep: {over: {local.optimizer.lr: [0.1, 1]}}."
    if "dict_type" in expected and field in ("target", "budget"):
        return f" Name its column, as in {'{accuracy: 0.9}' if field == 'target' else '{bits_up: 1e9}'}."
    return ""


def hint_for_unknown_key(key: str, value: Any, known: Collection[str]) -> str:
    """Return a sentence on a key that is no field, followed by a space; "" if its mistake is not a usual one."""
    if (glued := re.fullmatch(r"([\w.]+)([:=])(\S.*)", key)) and glued[1] in known:
        cause = (
            "YAML needs a space after a colon" if glued[2] == ":" else "A file has a colon in the place of ="
        )
        return f"{cause}: write {glued[1]}: {glued[3]}. "
    if key.isdecimal() and value is None:
        return "A comma separates fields, so write numbers with a decimal point and no commas. "
    if key in _FOR_NAME and isinstance(value, str) and "rule" not in known:
        return f"Choose the component with name: {value}. "
    if key[:1].isupper() and key.isidentifier() and (value is None or isinstance(value, dict)):
        return f"If that is a component, write {{name: {key}, ...}} with its fields beside the name. "
    if "." in key and "over" in known:
        return f"The values to try stand under over, as in over: {{{key}: [...]}}. "
    return ""
