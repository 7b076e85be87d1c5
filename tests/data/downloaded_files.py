"""Files as they are downloaded."""

import gzip

from tests.data.image_files import write_idx

BACKENDS = {
    "packed": lambda name, data: (f"{name}.gz", gzip.compress(data)),
    "unpacked by a browser": lambda name, data: (f"{name}.gz", data),
    "with a dot": lambda name, data: (name.replace("-idx", ".idx"), data),
}


def downloaded(tmp_path, place="", form="packed"):
    write_idx(tmp_path / "clean/MNIST/raw", 12, 4)
    folder = tmp_path / "data" / place
    folder.mkdir(parents=True)
    for file in (tmp_path / "clean/MNIST/raw").iterdir():
        name, data = BACKENDS[form](file.name, file.read_bytes())
        (folder / name).write_bytes(data)
    return folder
