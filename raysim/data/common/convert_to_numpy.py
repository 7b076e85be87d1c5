"""Convert users' inputs, targets and owners to numpy arrays, or explain how to do it."""

from __future__ import annotations

import re
import warnings
from typing import Any, TypeVar

import numpy as np
import torch

from raysim._clients.datasets.file_array import AnyArray, FileArray, compute_on_full_array, in_pieces
from raysim._core.plugin import ConfigError
from raysim._core.values_by_client_name import NamedOwners, client_names_of
from raysim._core.warning_categories import DataWarning
from raysim.data.common.normalise_spelling import unify_spelling

A = TypeVar("A", np.ndarray, FileArray)
LARGEST = float(np.finfo(np.float32).max)
# With fewer float32 values between a column's smallest and largest number, they are too coarse to learn from:
STEPS = 100
LARGE_TARGETS = 1000.0  # root mean square above which a warning is given
NUMBERS = "fiub"  # kinds of numpy's dtypes: floats, integers with and without sign, booleans
WORDS = (
    "words. Convert them to labels with words = np.unique(np.concatenate([y_train, y_test])), y_train = "
    "np.searchsorted(words, y_train) and y_test = np.searchsorted(words, y_test)"
)
PER_COLUMN = (
    "Encode the words of each column in both sets at once: both = pd.get_dummies({both}, dtype=np.float32).to_numpy(), "
    "x_train, x_test = np.split(both, [len(x_train)])"
)
OF_ARRAYS = PER_COLUMN.format(both="pd.DataFrame(np.concatenate([x_train, x_test])).infer_objects()")
OF_TABLES = PER_COLUMN.format(both="pd.concat([x_train, x_test])")


def to_numeric_array(name: str, value: Any) -> np.ndarray:
    """Return a plain numpy array of finite numbers that fit into float32 or int64.

    Args:
        name: the class and field, for messages.
        value: the user's value, which is not modified.

    Raises:
        ConfigError: the value cannot be converted; the message says how to do it for this type.
    """
    if isinstance(value, torch.Tensor):
        value = tensor_to_array(name, value)
    if not isinstance(value, np.ndarray):
        value = _convert_table_or_list(name, value)
    if isinstance(value, np.ma.MaskedArray):
        value = _convert_masked(name, value)
    value = np.asarray(value)  # subclasses become plain arrays
    if value.dtype.kind not in NUMBERS:
        raise ConfigError(f"{name} must hold floats or integers, got {_conversion_advice(value)}.")
    require_finite(name, value)
    return value


def _field_name(name: str) -> str:
    """Return the field from a name such as "Arrays.x_train" or "MyData: x_train", for use as a variable in advice."""
    return re.split(r"\.|: ", name, maxsplit=1)[-1]


def tensor_to_array(name: str, value: torch.Tensor) -> np.ndarray:
    """Convert a tensor; refuse quantised, sparse and meta ones."""
    if value.is_quantized:
        raise ConfigError(
            f"{name} is a quantised tensor. Give its numbers: {_field_name(name)}.dequantize()."
        )
    if value.layout != torch.strided:
        raise ConfigError(
            f"{name} is a sparse or nested tensor ({value.layout}), but batches are dense. Use "
            f"{_field_name(name)}.to_dense(), or for nested tensors torch.nested.to_padded_tensor({_field_name(name)}, "
            "0.0)."
        )
    if value.is_meta:
        raise ConfigError(
            f"{name} is a tensor on the meta device, which has no values. Create it on the CPU."
        )
    value = value.detach().cpu().resolve_conj().resolve_neg()
    exotic = value.is_floating_point() and value.dtype not in (torch.float16, torch.float32, torch.float64)
    return (value.float() if exotic else value).numpy()


def _convert_masked(name: str, value: np.ma.MaskedArray) -> np.ndarray:
    masked = int(np.ma.getmaskarray(value).sum()) if value.dtype.names is None else 0
    if masked:
        raise ConfigError(
            f"{name} has {masked} masked values. Fill them with {_field_name(name)}.filled(0), or drop those examples "
            "from x and y."
        )
    return value.data


def _convert_table_or_list(name: str, value: Any) -> np.ndarray:
    """Convert a table, column or list of numbers; for anything else, raise an error with a conversion that works."""
    # Fields convert lists to tuples.
    kind = "tuple or list" if isinstance(value, tuple) else type(value).__name__
    must = f"{name} must be a numpy array or a torch tensor, got {kind}."
    if callable(getattr(value, "toarray", None)):
        raise ConfigError(f"{must} It is sparse, but batches are dense: use {_field_name(name)}.toarray().")
    if isinstance(value, tuple) and any(isinstance(v, torch.Tensor) for v in value):
        raise ConfigError(
            f"{must} Use torch.stack({_field_name(name)}); tensors of different shapes must be padded first."
        )
    try:
        array = np.asarray(value)
    except ValueError as error:
        raise ConfigError(
            f"{must} Its rows differ in length ({error}). Cut or pad them to one length, then use np.asarray."
        ) from None
    if array.dtype.kind in NUMBERS:
        return array
    kinds = _column_dtype_kinds(value)
    words = [name for name, kind in kinds.items() if kind not in NUMBERS]
    if kinds and not words:  # nullable columns, or numbers beside booleans
        return value.to_numpy(np.float64, na_value=np.nan)  # type: ignore[union-attr]  # of pandas
    if words:
        raise ConfigError(
            f"{must} Its columns {', '.join(words)} do not hold plain numbers. Drop those that are not features. "
            f"{OF_TABLES}."
        )
    raise ConfigError(f"{must} np.asarray converts it to {_conversion_advice(array)}.")


def _column_dtype_kinds(value: Any) -> dict[str, str]:
    """Return the dtype kind of each column of a table ("O" for objects); {} if the value is not a table."""
    columns = getattr(getattr(value, "dtypes", None), "items", dict)()
    return {str(name): getattr(dtype, "kind", "O") for name, dtype in dict(columns).items()}


def _conversion_advice(array: np.ndarray) -> str:
    """Describe an array without numbers, and how to convert it."""
    kind, got = array.dtype.kind, f"dtype {array.dtype}"
    if array.dtype.names:
        return (
            f"{got}: records. Use structured_to_unstructured(x, dtype=np.float32) from numpy.lib.recfunctions"
        )
    if kind == "c":
        return f"{got}: complex numbers. Use real and imaginary parts as features: np.concatenate([x.real, x.imag], 1)"
    if kind in "mM":
        start = " - np.datetime64('2000-01-01')" if kind == "M" else ""
        return f"{got}: times. Convert them to numbers: (x{start}) / np.timedelta64(1, 'D')"
    if kind in "OUST":
        return f"{got}: {_advice_for_objects(array)}"
    return f"{got}. Convert it to np.float32, or to np.int64 for labels and tokens"


def _advice_for_objects(array: np.ndarray) -> str:
    if array.ndim == 0:
        inner = type(array.item()).__name__
        return f"a single {inner}. Stack its examples first: np.stack([x for x in examples])"
    items = list(array.reshape(-1))
    missing = sum(map(is_missing, items))
    if missing:
        return f"{missing} values are missing (None or NA). Fill them, or drop those examples from x and y"
    try:
        array.astype(np.float64)
    except (TypeError, ValueError):
        pass
    else:
        return (
            "numbers stored as objects. Use np.asarray(x, np.float32), and np.asarray(y, np.int64) for labels"
        )
    if all(isinstance(item, (str, bytes)) for item in items):
        return f"{WORDS if array.ndim == 1 else 'words. ' + OF_ARRAYS}"
    if any(isinstance(item, (list, tuple, np.ndarray, torch.Tensor)) for item in items):
        return "arrays within an array. Cut or pad them to one length, then use np.stack(list(x))"
    return f"a mix of numbers and other objects. {OF_ARRAYS}"


def is_missing(item: Any) -> bool:
    """Return whether a value is None, NaN, or pandas' NA or NaT."""
    return (
        item is None
        or type(item).__name__ in ("NAType", "NaTType")
        or (isinstance(item, float) and item != item)
    )


def require_finite(name: str, value: AnyArray) -> None:
    """Refuse NaN, infinity, and numbers beyond the range of float32 or int64."""
    if value.dtype.kind == "u" and value.size and int(value.max()) > np.iinfo(np.int64).max:
        raise ConfigError(
            f"{name} holds integers up to {value.max()}, beyond int64. If they are amounts, convert them to "
            "floats with np.asarray(y, np.float32); if they are identifiers, number them from 0, in training and test "
            "set alike."
        )
    if value.dtype.kind != "f" or not value.size or not value.ndim:
        return
    bad, largest = compute_on_full_array(value, "finite", _count_non_finite)
    if bad:
        raise ConfigError(
            f"{name} has {bad} values that are NaN or infinite. Replace or drop those examples."
        )
    if largest > LARGEST:
        raise ConfigError(
            f"{name} holds numbers up to {largest:.3g}, which are infinite in float32. Rescale them, for "
            "instance by dividing by the largest."
        )


def _count_non_finite(value: AnyArray) -> tuple[int, float]:
    """Count NaN and infinite numbers, and return the largest magnitude of those in more than single precision."""
    bad, largest = 0, 0.0
    for piece in in_pieces(value):
        finite = np.isfinite(piece)
        if not finite.all():
            bad += int(piece.size - finite.sum())
        elif piece.dtype.itemsize > 4:
            largest = max(largest, piece.max(), -piece.min())
    return bad, largest


def as_float32(name: str, value: A) -> A:
    """Return a copy in single precision; arrays on disk are converted when they are read.

    Warns if a column's numbers are so close together that single precision can hardly tell them apart.

    Args:
        name: the class and field, for messages.
        value: floats, [n, ...].
    """
    if value.dtype.itemsize > 4:
        low, high = compute_on_full_array(value, "ranges", _column_min_max)
        step = np.spacing(np.maximum(abs(low), abs(high)).astype(np.float32))
        coarse = np.flatnonzero((low < high) & (high - low < STEPS * step))
        if len(coarse):
            first = coarse[0]
            warnings.warn(
                f"{name} holds numbers that float32 cannot tell apart, in {len(coarse)} of {len(low)} "
                f"columns: column {first} lies between {low[first]:.15g} and {high[first]:.15g}, where float32 has "
                f"steps of {step[first]:.3g}. Subtract a constant near them from training and test set.",
                DataWarning,
                stacklevel=2,
            )
    return (
        value.astype(np.float32) if isinstance(value, FileArray) else np.array(value, np.float32, order="C")
    )


def warn_of_large_targets(name: str, y: np.ndarray, cure: str) -> None:
    """Warn of targets so large that training on their squared error diverges at common learning rates.

    Args:
        name: the targets' name, for messages.
        y: targets of the training examples, floats.
        cure: advice to end the message with.
    """
    size = float(np.sqrt(np.mean(np.square(y, dtype=np.float64))))
    if size > LARGE_TARGETS:
        warnings.warn(
            f"{name} has targets with a root mean square of {size:,.0f}, but networks start with outputs near 0: the "
            f"squared error will diverge unless the learning rate is tiny. {cure}",
            DataWarning,
            stacklevel=2,
        )


def _column_min_max(value: AnyArray) -> tuple[np.ndarray, np.ndarray]:
    """Return the smallest and largest number of each column."""
    pieces = (piece.reshape(len(piece), -1) for piece in in_pieces(value))
    lowest, highest = zip(*((piece.min(0), piece.max(0)) for piece in pieces), strict=True)
    return np.min(lowest, 0), np.max(highest, 0)


def to_owner_ids(groups: Any, examples: int, name: str = "Arrays.groups") -> np.ndarray:
    """Return the numbers of ``to_named_owner_ids`` alone."""
    return np.asarray(to_named_owner_ids(groups, examples, name))


def to_named_owner_ids(groups: Any, examples: int, name: str = "Arrays.groups") -> np.ndarray:
    """Number owners 0, 1, ... in the order of their names, [n] int64; white space is ignored.

    The result carries the names, unless they are these numbers.

    Args:
        groups: the owner of each example, integers or words, in any array, column or list.
        examples: number of examples.
        name: the field's name, for messages.

    Raises:
        ConfigError: length or type is wrong, or an owner is missing.
    """
    if client_names_of(groups) and len(groups) == examples:
        return groups
    if isinstance(groups, torch.Tensor):
        groups = groups.detach().cpu().numpy()
    masked = int(np.ma.getmaskarray(groups).sum()) if isinstance(groups, np.ma.MaskedArray) else 0
    array = np.asarray(groups, dtype=object if isinstance(groups, tuple) else None)
    array = array[:, 0] if array.shape == (examples, 1) else array
    missing = masked or sum(map(is_missing, array.reshape(-1).tolist() if array.dtype.kind in "Of" else ()))
    names = None if missing or array.shape != (examples,) else _owner_names(array)
    if names is None:
        raise ConfigError(
            f"{name} must have an integer or a word for the owner of each of the {examples} training "
            f"examples, got {array.dtype} of shape {array.shape}{f' with {missing} missing' if missing else ''}. "
            f"{(_UNOWNED if missing else _OWNERS).format(field=_field_name(name))}"
        )
    names = unify_spelling(names) if names.dtype.kind == "U" else names
    names, owner_n = np.unique(names, return_inverse=True)
    owner_n = owner_n.astype(np.int64)
    if names.dtype.kind in "iu" and np.array_equal(names, np.arange(len(names))):
        return owner_n
    if names.dtype.kind == "S":
        names = np.char.decode(names, "utf-8", "backslashreplace")
    return NamedOwners.of(owner_n, names.tolist())


_OWNERS = (
    "Use one axis with one owner per example; convert other types with [str(owner) for owner in {field}]."
)

_UNOWNED = (
    "Drop those examples, or assign them to one owner, with all names as words: "
    "[str(owner) for owner in {field}]."
)


def _owner_names(array: np.ndarray) -> np.ndarray | None:
    """Return owners as an array of integers or words; None if they are neither."""
    if array.dtype.kind == "T":
        array = array.astype(object)
    if array.dtype.kind != "O":
        return array if array.dtype.kind in "iuUS" else None
    for kinds, dtype in (((str,), str), ((bytes,), bytes), ((int, np.integer), np.int64)):
        if all(isinstance(item, kinds) and not isinstance(item, bool) for item in array):
            try:
                return array.astype(dtype)
            except OverflowError:
                return None
    return None
