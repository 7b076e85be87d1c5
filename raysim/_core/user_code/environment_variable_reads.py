"""Which environment variables the user's code reads."""

from __future__ import annotations

import os
import re
from collections.abc import Collection

_OF_MACHINE = re.compile(
    r"(RAY|CUDA|SLURM(?!_ARRAY_TASK_ID)|PBS_|LSB_|OMP_|MKL_|LD_|PYTHON|PYTEST_|TUNE_|SSH_|XDG_).*"
    r"|PATH|HOME|USER|PWD|HOST|HOSTNAME|TMPDIR|TMP|TEMP|DISPLAY|TERM|MASTER_ADDR|MASTER_PORT|_"
)
"""Variables that every process has for itself. They change when a scheduler requeues a job on another node."""
_OF_CLOUDS = re.compile(r"(AWS|AZURE|GOOGLE|GCP|GCS|CLOUDSDK|FSSPEC)_.*")
"""Those that may hold the keys to a cloud. They are never sent; workers on this machine inherit them."""
READERS = frozenset(("environ", "environb", "getenv", "getenvb", "expandvars"))
"""The names by which code reads the environment."""


def referenced_env_variables(words: Collection[str]) -> dict[str, str]:
    """Return the environment variables that code with these names and strings may read, but not the machine's own.

    A name may also be put together, as in ``"APP_" + key``, ``key.upper()`` or ``"$DECAY"``.
    """
    short = [word for word in words if len(word) < 200]
    names = {*short, *(name for word in short for name in re.findall(r"\$\{?(\w+)", word))}
    prefixes = suffixes = ()
    if not READERS.isdisjoint(words):
        names |= {word.upper() for word in short} if "upper" in words else set()
        prefixes = tuple(word for word in short if re.fullmatch(r"[A-Z]\w*_", word))
        suffixes = tuple(word for word in short if re.fullmatch(r"_[A-Z]\w*", word))
    return {
        name: value
        for name, value in os.environ.items()
        if (name in names or name.startswith(prefixes) or name.endswith(suffixes))
        and not (_OF_MACHINE.fullmatch(name) or _OF_CLOUDS.fullmatch(name))
    }
