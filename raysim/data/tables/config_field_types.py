"""Types of the fields of ``Table``. Nothing here imports pandas or pyarrow, which take a while to import."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field, InstanceOf

from raysim._core.files.path_fields import PathFieldMarker, PathText, path_to_str
from raysim._core.files.tables.extensions import BY_CONTENT, PARQUET as PARQUET, TABLES
from raysim._core.plugin import Opaque, Plugin

Encode = Literal["one-hot", "integers"]
Missing = Literal["refuse", "drop", "mean", "median"]
Standardize = Literal["global", "per client", "none"]
Target = Literal["classes", "numbers"]


@dataclass(frozen=True)
class TestFile(Plugin):
    """Test rows from separate files.

    Paper: none.

    Args:
        path: as ``Table.path``.
    """

    __test__ = False  # pytest would collect a class with this name

    path: PathText


@dataclass(frozen=True, eq=False)
class DataFrame(Plugin):
    """A pandas DataFrame as part of an experiment.

    Paper: none.

    Args:
        frame: the table; it is never changed.
    """

    frame: Annotated[Any, Opaque]

    def __repr__(self) -> str:
        return f"<DataFrame of {len(self.frame):,} rows>"


def _coerce_table_source(value: Any) -> Any:
    pandas = sys.modules.get("pandas")
    return DataFrame(value) if pandas and isinstance(value, pandas.DataFrame) else path_to_str(value)


def is_test_file_path(test: str) -> bool:
    """Return whether ``Table.test`` names files. The ending .test does not show it: is.test may be a column."""
    return (
        test.lower().endswith((*TABLES, *BY_CONTENT))
        or test.startswith(("./", "../", "~/"))
        or os.path.isabs(test)
    )


def _test(value: Any) -> Any:
    """Tell paths from names of columns."""
    if isinstance(value, os.PathLike):
        return TestFile(os.fspath(value))
    value = _coerce_table_source(value)
    return TestFile(value) if isinstance(value, str) and is_test_file_path(value) else value


Source = Annotated[str | InstanceOf[DataFrame], BeforeValidator(_coerce_table_source), PathFieldMarker]
Share = Annotated[float, Field(gt=0, lt=1)]
Test = Annotated[Share | str | InstanceOf[TestFile] | InstanceOf[DataFrame], BeforeValidator(_test)]
