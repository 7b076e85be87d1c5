"""Write files and folders to a temporary place, and put them in place only when they are complete."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from raysim._core.files.case_insensitive_suffixes import case_insensitive_glob
from raysim._core.plugin import ConfigError


@contextmanager
def staged_file(file: Path) -> Iterator[Path]:
    """Yield a temporary path with the same name. If the block succeeds, it replaces the file.

    Other files that the block writes beside it move with it.

    Raises:
        ConfigError: the file cannot be written.
    """
    real = Path(os.path.realpath(file))  # a link keeps pointing to the file
    with _explain_os_errors(file):
        if real.is_dir():
            raise ConfigError(f"{file} is a folder. Choose another name for the file.")
        if not real.parent.is_dir():
            raise ConfigError(f"The folder {real.parent} for {file.name} does not exist. Create it first.")
        with _temp_folder_on_same_disk(real.parent) as place:
            new = place / file.name
            yield new
            apply_umask_to_weights(place)
            if real.exists():
                shutil.copymode(real, new)
            for other in [other for other in place.iterdir() if other != new]:
                os.replace(other, file.with_name(other.name))
            os.replace(new, real)


@contextmanager
def staged_folder(folder: Path) -> Iterator[Path]:
    """Yield an empty temporary folder. If the block succeeds, it becomes the folder, which must be new or empty.

    Raises:
        ConfigError: the folder has files, or cannot be written.
    """
    real = Path(os.path.realpath(folder))
    with _explain_os_errors(folder):
        if real.exists() and (not real.is_dir() or any(real.iterdir())):
            raise ConfigError(f"{folder} exists. Choose a new folder.")
        with _temp_folder_on_same_disk(
            next(above for above in (real, *real.parents) if above.exists())
        ) as place:
            new = place / "new"
            new.mkdir()
            yield new
            apply_umask_to_weights(new)
            if real.exists():  # it may be a mount point or the working folder, so it is not replaced
                for part in list(new.iterdir()):
                    os.replace(part, real / part.name)
            else:
                real.parent.mkdir(parents=True, exist_ok=True)
                os.replace(new, real)


def apply_umask_to_weights(folder: Path) -> None:
    """Give the weights in a new folder the mode of any new file. Safetensors writes them for their owner alone."""
    probe = folder / ".mode"  # reading the umask would change it for other threads
    with suppress(OSError):  # some file systems have no modes
        probe.touch()
        mode = probe.stat().st_mode
        probe.unlink()
        for file in folder.rglob(case_insensitive_glob("*.safetensors")):
            file.chmod(mode & 0o777)


@contextmanager
def _temp_folder_on_same_disk(within: Path) -> Iterator[Path]:
    """Yield a temporary folder on the same disk, where renaming is atomic."""
    with tempfile.TemporaryDirectory(prefix=".raysim-", dir=within, ignore_cleanup_errors=True) as place:
        yield Path(place)


@contextmanager
def _explain_os_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConfigError(
            f"{path} cannot be written: {error.strerror or error}. Choose another place."
        ) from error
