"""Fetches the libraries that the page brings along, and tells whether they are still as they came.

``python -m tests.tools.web.vendored`` fetches them with npm, and refuses what is not as ``SHA256`` says. After a look
at what a new version has changed, ``python -m tests.tools.web.vendored --new`` writes that file.
"""

import hashlib
import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

HERE = Path(__file__).parents[3] / "raysim/_tools/web/assets/vendor"
PACKAGES = {
    "preact@11.3.0": {
        "dist/preact.mjs": "preact.js",
        "hooks/dist/hooks.mjs": "hooks.js",
        "LICENSE": "LICENSE.preact",
    },
    "htm@3.1.1": {"dist/htm.module.js": "htm.js", "LICENSE": "LICENSE.htm"},
    "uplot@1.6.32": {
        "dist/uPlot.esm.js": "uplot.js",
        "dist/uPlot.min.css": "uplot.css",
        "LICENSE": "LICENSE.uplot",
    },
}


def as_served(text):
    """A module as browsers load it: others by their files' names, and no map that is not there."""
    lines = text.replace('from"preact"', 'from"./preact.js"').splitlines()
    return "\n".join(line for line in lines if not line.startswith("//# sourceMappingURL")) + "\n"


def digests():
    """Of the files that are there."""
    return {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in sorted(HERE.glob("*[!6]"))}


def recorded():
    """What they should be."""
    return json.loads((HERE / "SHA256").read_text())


def fetch():
    """Write every file anew from its package."""
    with tempfile.TemporaryDirectory() as folder:
        for package, files in PACKAGES.items():
            said = subprocess.run(
                ["npm", "pack", "--json", package], cwd=folder, check=True, capture_output=True, text=True
            )
            with tarfile.open(Path(folder) / json.loads(said.stdout)[0]["filename"]) as archive:
                for inside, name in files.items():
                    content = archive.extractfile(f"package/{inside}").read().decode()
                    (HERE / name).write_text(as_served(content))


if __name__ == "__main__":
    fetch()
    if "--new" in sys.argv:
        (HERE / "SHA256").write_text(json.dumps(digests(), indent=1) + "\n")
    sys.exit(digests() != recorded() and "The files are not those that are recorded.")
