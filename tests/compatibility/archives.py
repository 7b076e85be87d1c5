"""The stored data of each release, which the scripts ``make*.py`` wrote with the commit in an archive's name."""

import shutil
from pathlib import Path

from raysim._experiment.storage.manifest import FORMAT

HERE = Path(__file__).parent
RELEASES = (
    "d55aaed",
    "0a81547",
    "2910da0",
    "210cbca3",
    "81c7064e",
    "7c846e47",
    "19c3fe13",
    "875deda4",
    "b065dd64",
    "9d14b3f8",
    "e2b337f7",
)
"""The commits of formats 1 to 11."""
EARLIER = RELEASES[: FORMAT - 1]
"""Those whose folders open with a warning that names the release."""
ARCHIVES = [
    *sorted(str(file.relative_to(HERE)).removesuffix(".tar.gz") for file in HERE.rglob("*.tar.gz")),
    *(f"sweeps/{release}" for release in RELEASES if (HERE / "sweeps" / release).is_dir()),
]


def unpack(name, folder):
    """Put the files of one of ``ARCHIVES`` into a folder."""
    if (HERE / name).is_dir():
        shutil.copytree(HERE / name, folder, dirs_exist_ok=True)
    else:
        shutil.unpack_archive(HERE / f"{name}.tar.gz", folder, filter="data")


def contents(folder, pattern="*"):
    """Return the bytes of the files below a folder."""
    return {file: file.read_bytes() for file in Path(folder).rglob(pattern) if file.is_file()}
