"""NumPy archives as a data set."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.files.path_fields import PathText, require_matching_files
from raysim._core.interfaces import Data, DataError, Dataset
from raysim._core.plugin import ConfigError, Count
from raysim.data.arrays import Arrays
from raysim.data.augmentations import Augmentation
from raysim.data.augmentations.augmentation import with_augmentation
from raysim.data.common.numpy_archives import array_byte_sizes, is_archive, read_archive_arrays
from raysim.data.common.unused_input_warning import LeftOut, is_held_out_split_name, record_input_usage
from raysim.data.image_folder import files_below

_NEEDED = ("x_train", "y_train", "x_test", "y_test")


@dataclass(frozen=True)
class Npz(Data):
    """One ``.npz`` file with x_train, y_train, x_test, y_test and optionally groups; or a file for each client.

    The arrays are treated as by ``Arrays``: integers are labels (cross-entropy), floats are regression targets (squared
    error), and bytes are pixels.

    In a folder or pattern, each file holds x and y, or arrays with names such as X_train, images and labels. The
    partition ``ByGroup`` makes each training file a client. Files, subfolders and arrays with "test" in their names
    form the test set. Without any, a fixed fifth of each client's examples is held out. Validation data are not used.

    Args:
        path: the file, written with ``np.savez(path, x_train=..., y_train=..., x_test=..., y_test=...)``; or a folder
            or pattern of the clients' files.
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
        place = expand_user_path(self.path)
        files = self._find_files()
        if len(files) == 1 and (place.is_file() or array_byte_sizes(files[0]).keys() >= set(_NEEDED)):
            content, used, others = _read_single_archive(files[0])
        else:
            from raysim.data.client_archives import join_archives  # imports pyarrow, which takes a while

            content, used, others = join_archives(files)
        try:
            arrays = Arrays(
                *(content[name] for name in _NEEDED),
                groups=content.get("groups"),
                classes=self.classes,
                normalize=self.normalize,
            )
        except ConfigError as error:
            raise DataError(f"{place.absolute()}: {error}") from None
        made = record_input_usage(arrays.load(), str(place), "bytes", used, *others)
        return with_augmentation(made, self.augment)

    def _find_files(self) -> list[Path]:
        advice = "Write one with np.savez(path, x_train=..., y_train=..., x_test=..., y_test=...)."
        places = require_matching_files(self.path, advice)
        if len(places) == 1 and places[0].is_file():
            return places
        files = {file for place in places for file in (place, *files_below(place)) if is_archive(file)}
        if not files:
            raise DataError(f"{expand_user_path(self.path).absolute()} has no .npz file. {advice}")
        return sorted(files)


def _read_single_archive(file: Path) -> tuple[dict[str, np.ndarray], int, list[LeftOut]]:
    """Return the arrays of a single archive, their bytes, and those of its other arrays."""
    content = read_archive_arrays(file, _NEEDED, ("groups",))
    sizes = array_byte_sizes(file)
    advice = f"Npz reads only {', '.join(_NEEDED)} and groups. Join other arrays to these, or remove them."
    others = [
        LeftOut(f"in {name}", size, "" if is_held_out_split_name(name) else advice)
        for name, size in sizes.items()
        if name not in content
    ]
    return content, sum(sizes[name] for name in content), others
