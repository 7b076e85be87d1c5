"""Endings of the files that hold tables. Nothing here imports pandas or pyarrow, which take a while to import."""

COMPRESSED = (".gz", ".bz2", ".xz", ".zip", ".zst", ".tar", ".tar.gz", ".tar.bz2", ".tar.xz", ".tgz")
CSV = tuple(f"{name}{ending}" for name in (".csv", ".tsv", ".txt") for ending in ("", *COMPRESSED))
JSON_LINES = tuple(f"{name}{ending}" for name in (".jsonl", ".ndjson") for ending in ("", *COMPRESSED))
PARQUET = (".parquet", ".pq")
EXCEL = (".xlsx", ".xlsm")
TABLES = (*CSV, *JSON_LINES, *PARQUET, *EXCEL)
BY_CONTENT = tuple(
    f"{name}{ending}" for name in (".json", ".arff", ".libsvm") for ending in ("", *COMPRESSED)
)
"""Endings that show a name to be a file's, though only its content says whether it is a table."""
