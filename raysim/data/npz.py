"""A NumPy archive as a data set."""

from __future__ import annotations

import zipfile
import zlib
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from raysim.core.interfaces import Data, DataError, Dataset
from raysim.core.plugin import ConfigError, Count
from raysim.data.arrays import Arrays
from raysim.data.augmentations import Augmentation
from raysim.data.augmentations.augmentation import with_augmentation
from raysim.data.common.usage import LeftOut, is_held_out, record_usage
from raysim.files.file_paths import PathText, existing

_NEEDED = ("x_train", "y_train", "x_test", "y_test")


@dataclass(frozen=True)
class Npz(Data):
    """One ``.npz`` file with the arrays x_train, y_train, x_test and y_test, and optionally groups.

    They are treated as by ``Arrays``: integers are labels (cross-entropy), floats are regression targets (squared
    error), and bytes are pixels.

    Args:
        path: the file, written with ``np.savez(path, x_train=..., y_train=..., x_test=..., y_test=...)``.
        normalize: standardise bytes by the training set's mean and standard deviation; floats are never changed.
        classes: number of classes, if larger than the largest label plus 1.
        augment: random image augmentations for training, such as [RandomCrop, RandomFlip].

    Paper: none. A file format.
    """

    path: PathText
    normalize: bool = True
    classes: Count | None = None
    augment: tuple[Augmentation, ...] = ()

    def load(self) -> Dataset:
        """Read the arrays."""
        file = existing(
            self.path, "Write one with np.savez(path, x_train=..., y_train=..., x_test=..., y_test=...)."
        )
        content = arrays_in(file, _NEEDED, ("groups",))
        try:
            arrays = Arrays(
                *(content[name] for name in _NEEDED),
                groups=content.get("groups"),
                classes=self.classes,
                normalize=self.normalize,
            )
        except ConfigError as error:
            raise DataError(f"{file.absolute()}: {error}") from None
        with zipfile.ZipFile(file) as archive:
            sizes = {entry.filename.removesuffix(".npy"): entry.file_size for entry in archive.infolist()}
        advice = (
            f"Npz reads only {', '.join(_NEEDED)} and groups. Join other arrays to these, or remove them."
        )
        others = [
            LeftOut(f"in {name}", size, "" if is_held_out(name) else advice)
            for name, size in sizes.items()
            if name not in content
        ]
        made = record_usage(arrays.load(), str(file), "bytes", sum(sizes[name] for name in content), *others)
        return with_augmentation(made, self.augment)


def arrays_in(file: Path, needed: tuple[str, ...], optional: tuple[str, ...]) -> dict[str, np.ndarray]:
    """Read some arrays of an archive. Pickled objects are refused, as unpickling can run code."""
    try:
        if not zipfile.is_zipfile(file):
            raise ValueError("no zip file")
        with np.load(file, allow_pickle=False) as archive:
            missing = [name for name in needed if name not in archive.files]
            if missing:
                contents = ", ".join(archive.files) or "nothing"
                raise DataError(
                    f"{file.absolute()} lacks {', '.join(missing)}; it holds {contents}. Rename its arrays."
                )
            return {name: archive[name] for name in (*needed, *optional) if name in archive.files}
    except (ValueError, OSError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise DataError(
            f"{file.absolute()} is not an .npz archive of plain arrays ({error}). Write it with np.savez, "
            "and text from pandas with .to_numpy(str)."
        ) from error
