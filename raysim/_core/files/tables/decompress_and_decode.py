"""From a file to its text: compression, and the detection of encodings."""

from __future__ import annotations

import bz2
import codecs
import gzip
import io
import lzma
import re
import tarfile
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

import pyarrow as pa

from raysim._core.files.tables.parquet_and_dataframes import ReadProgress, WatchedFile
from raysim._core.plugin import DataError

BLOCK = 1 << 23
"""Bytes read at once, and the longest row."""
UNDECODED = re.compile("[\udc80-\udcff]")
"""What ``decoded_lines`` gives for bytes that are not valid in the encoding."""
UNREADABLE = (
    UnicodeError,
    OSError,
    EOFError,
    zlib.error,
    lzma.LZMAError,
    zipfile.BadZipFile,
    tarfile.TarError,
)
"""Raised by decompression and decoding."""

_BINARY = {  # other formats by their first bytes
    b"PK\3\4": "a ZIP archive or an Excel workbook. Rename it to end in .csv.zip or .xlsx",
    b"\x1f\x8b": "a gzip file. Rename it to end in .csv.gz",
    b"BZh": "a bzip2 file. Rename it to end in .csv.bz2",
    b"\xfd7zXZ": "an xz file. Rename it to end in .csv.xz",
    b"\x28\xb5\x2f\xfd": "a Zstandard file. Rename it to end in .csv.zst",
    b"PAR1": "a Parquet file. Rename it to end in .parquet",
    b"\xd0\xcf\x11\xe0": "an old Excel workbook. Save it as .xlsx or CSV",
}
_MARKS = {  # UTF-32 first: one of its marks begins like that of UTF-16
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8",
}
_FIRST = 256  # bytes that show whether every other one is zero
_WESTERN = 0.8  # share of runs of non-ASCII bytes that must look like accents or signs


@contextmanager
def open_decompressed(file: Path, progress: ReadProgress) -> Iterator[Any]:
    """Open a file for reading decompressed bytes."""
    with WatchedFile(file, progress) as raw:
        yield decompress_stream(file, raw)


def decompress_stream(file: Path, raw: Any) -> Any:
    """Return a stream of the decompressed bytes of an open file, by its ending."""
    name = file.name.lower()
    decompress = next((way for endings, way in _DECOMPRESS.items() if name.endswith(endings)), None)
    return decompress(raw) if decompress else raw


def decoded_lines(file: Path, encoding: str, progress: ReadProgress) -> Iterator[str]:
    """Yield the lines of a file with their ends, without a byte order mark."""
    with (
        open_decompressed(file, progress) as stream,
        io.TextIOWrapper(io.BufferedReader(stream), encoding, "surrogateescape", newline="") as text,
    ):
        yield next(text, "").lstrip("\ufeff")
        yield from text


def is_utf8(encoding: str) -> bool:
    """Return whether a name is one of UTF-8."""
    return codecs.lookup(encoding).name == "utf-8"


def detect_file_encoding(file: Path, given: str, strict: bool, progress: ReadProgress) -> str:
    """Return the encoding of a text file: UTF-8 unless its bytes show another.

    Args:
        file: its path.
        given: the encoding that the caller expects.
        strict: whether that holds whatever the bytes are, unless it is UTF-8.
        progress: receives lines of progress.

    Raises:
        DataError: the file is not text.
    """
    with open_decompressed(file, progress) as stream:
        first = stream.read(_FIRST)
        for start, kind in _BINARY.items():
            if first.startswith(start):
                raise DataError(f"{file} is not text: it begins like {kind}.")
        if strict and not is_utf8(given):
            return given
        if marked := _sniff_encoding(first):
            return marked
        block = first + stream.read(BLOCK)
        while block and block.isascii():
            block = stream.read(BLOCK)
        block += stream.read(_FIRST)  # completes a character at the end
    # A few broken characters do not make UTF-8 another encoding: they are reported where they are needed.
    text = block.decode("utf-8", "surrogateescape")
    invalid = len(block) - len(block.decode("utf-8", "ignore").encode())
    if 2 * invalid <= len(text) - len(text.encode("ascii", "ignore")):
        return "utf-8"
    if not codecs.lookup(given).name.startswith(("utf", "ascii")):
        return given
    return "cp1252" if _is_western_european_text(block) else "utf-8"


def _sniff_encoding(first: bytes) -> str | None:
    """Return the encoding that a byte order mark shows, or the zeros between Latin letters in UTF-16."""
    for mark, encoding in _MARKS.items():
        if first.startswith(mark):
            return encoding
    for encoding, high, low in (
        ("utf-16-le", first[1::2], first[::2]),
        ("utf-16-be", first[::2], first[1::2]),
    ):
        if 2 * high.count(0) > len(high) and 10 * low.count(0) < len(low):
            return encoding
    return None


def _is_western_european_text(block: bytes) -> bool:
    """Return whether other bytes than ASCII stand alone or within Latin words; in other scripts they come in runs."""
    runs = re.findall(rb"[\x80-\xff]+", block)
    foreign = re.findall(
        rb"[\x80-\xff]{4,}|(?<![A-Za-z\x80-\xff])[\x80-\xff]{2,3}(?![A-Za-z\x80-\xff])", block
    )
    undefined = re.search(rb"[\x81\x8d\x8f\x90\x9d]", block)
    return not undefined and len(foreign) <= (1 - _WESTERN) * len(runs)


def _open_zip(raw: WatchedFile) -> IO[bytes]:
    """Open the only file in a .zip archive."""
    archive = zipfile.ZipFile(raw)
    files = [
        entry
        for entry in archive.infolist()
        if not (entry.is_dir() or entry.filename.startswith("__MACOSX/"))
    ]
    if len(files) != 1 or files[0].flag_bits & 1:
        raise zipfile.BadZipFile(
            "it is encrypted" if len(files) == 1 else f"it holds {len(files)} files instead of one"
        )
    return archive.open(files[0])


def _open_tar(raw: WatchedFile) -> IO[bytes] | None:
    """Open the only file in a tar archive, beside which macOS may have put a hidden twin."""
    archive = tarfile.open(fileobj=raw)  # noqa: SIM115  # it holds nothing but the caller's file
    files = [entry for entry in archive if entry.isfile() and not Path(entry.name).name.startswith("._")]
    if len(files) != 1:
        raise tarfile.ReadError(f"it holds {len(files)} files instead of one")
    return archive.extractfile(files[0])


_DECOMPRESS: dict[str | tuple[str, ...], Any] = {
    (".tar", ".tar.gz", ".tar.bz2", ".tar.xz", ".tgz"): _open_tar,
    ".gz": gzip.open,
    ".bz2": bz2.open,
    ".xz": lzma.open,
    ".zip": _open_zip,
    ".zst": lambda raw: pa.CompressedInputStream(raw, "zstd"),
}
