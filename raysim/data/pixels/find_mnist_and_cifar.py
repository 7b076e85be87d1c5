"""Find the files of MNIST and CIFAR as they were downloaded, and lay them out as torchvision needs them."""

from __future__ import annotations

import gzip
import shutil
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

# The files of both sets have the same names and sizes.
_FIRST_LABELS: dict[tuple[int, ...], str] = {
    (5, 0, 4, 1, 9, 2, 1, 3): "MNIST",
    (9, 0, 0, 3, 0, 2, 7, 2): "FashionMNIST",
}


def needed_files(kind: Any, root: Path) -> list[Path]:
    """Return the files that a class of torchvision needs under ``root``."""
    if hasattr(kind, "base_folder"):
        parts = [name for name, _ in kind.train_list + kind.test_list] + [kind.meta["filename"]]
        return [root / kind.base_folder / name for name in parts]
    return [root / kind.__name__ / "raw" / name.removesuffix(".gz") for name, _ in kind.resources]


def find_files(kind: Any, root: Path) -> dict[str, Path]:
    """Return the file or archive that holds each needed file, by its name. All come from one folder."""
    files = needed_files(kind, Path())
    names = [file.name for file in files]
    choices = [_find_in_folder(root / folder, names) for folder in files[0].parents]
    if hasattr(kind, "filename") and (root / kind.filename).is_file():
        choices.append(dict.fromkeys(names, Path(root, kind.filename)))
    return max(choices, key=len)


def _find_in_folder(folder: Path, names: Sequence[str]) -> dict[str, Path]:
    files: dict[str, Path] = {}
    for name in names:
        # Some programs unpack MNIST under the names within its .gz files, which have a dot.
        for spelling in (name, f"{name}.gz", name.replace("-idx", ".idx")):
            if (folder / spelling).is_file():
                files.setdefault(name, folder / spelling)
    return files


def unpack(files: dict[str, Path], folder: Path) -> None:
    """Write what ``find_files`` returned into a new folder, as plain files."""
    folder.mkdir(parents=True)
    first = next(iter(files.values()))
    if not first.name.endswith(".tar.gz"):
        for name, file in files.items():
            (folder / name).write_bytes(_read_decompressed(file))
        return
    with tarfile.open(first) as archive:
        for member in archive:
            name = Path(member.name).name
            if name in files and member.isfile() and (content := archive.extractfile(member)):
                with (folder / name).open("wb") as plain:
                    shutil.copyfileobj(content, plain)


def _read_decompressed(file: Path) -> bytes:
    content = file.read_bytes()  # browsers may unpack a download and keep its name
    return gzip.decompress(content) if content.startswith(b"\x1f\x8b") else content


def identify_mnist_variant(y_train: Any) -> str | None:
    """Return "MNIST" or "FashionMNIST" if the training labels begin as theirs do."""
    return _FIRST_LABELS.get(tuple(map(int, y_train[:8])))
