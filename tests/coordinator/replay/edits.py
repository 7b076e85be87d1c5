"""A small project on disk, and everyday edits of it, which were written from the manual alone."""

import json
import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import h5py
import numpy as np
import pandas as pd
import torch
from PIL import Image
from safetensors.torch import load_file, save_file

CLIENTS = 20
LATE_CLIENT = 13  # With seed 0, this client trains in rounds 4 and 6. With seed 1, it never trains.

# The project. "distilling" has its own training and evaluation functions, and Loaders over Parquet files.
# "finetuning" has raysim's training, its own loss, and a TorchDataset over npz files.

SOURCES = {
    "README.md": "# Wear of machines\n\nTwenty sites, three classes.\n",
    "settings.json": '{"batch_size": 8, "distil_from": 3, "temperature": 2.0, "plot_dpi": 100}\n',
    "schedule.yaml": "# From this round on, the rate is multiplied by the factor.\nmilestone: 3\nfactor: 0.5\n",
    "sites.toml": "[gain]\ndefault = 1.0\n",
    "data/excluded.txt": "",
    "config.py": """
import json
from pathlib import Path

ROOT = Path(__file__).parent
SETTINGS = json.loads((ROOT / "settings.json").read_text())
if (ROOT / "settings.local.json").exists():
    SETTINGS.update(json.loads((ROOT / "settings.local.json").read_text()))
""",
    "network.py": """
from functools import lru_cache

import torch
from safetensors.torch import load_file
from torch import nn

from config import ROOT


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body = nn.Linear(4, 6)
        self.head = nn.Linear(6, 3)
        self.body.load_state_dict(load_file(ROOT / "weights/body.safetensors"))

    def forward(self, x):
        return self.head(torch.tanh(self.body(x)))


@lru_cache
def teacher():
    net = nn.Linear(4, 3)
    net.load_state_dict(load_file(ROOT / "weights/teacher.safetensors"))
    return net.eval()
""",
    "tables.py": """
import sqlite3
from contextlib import closing

import pandas as pd
import torch
from torch.utils.data import DataLoader, Dataset

from config import ROOT, SETTINGS

FEATURES = ["a", "b", "c", "d"]
OFFSETS = pd.read_csv(ROOT / "data/offsets.csv", index_col="site")["offset"]


class Readings(Dataset):
    def __init__(self, frame, offset=0.0):
        self.rows = (frame[FEATURES].to_numpy() + offset).astype("float32")
        self.labels = frame["label"].tolist()

    def __len__(self):
        return len(self.labels)

    def __getitem__(self, index):
        return torch.tensor(self.rows[index]), self.labels[index]


def corrections(site):
    with closing(sqlite3.connect(ROOT / "data/review.db")) as db:
        return db.execute("SELECT position, label FROM corrections WHERE site = ?", (site,)).fetchall()


def site_loader(client):
    frame = pd.read_parquet(ROOT / f"data/tables/site_{client}.parquet")
    for position, label in corrections(int(client)):
        frame.loc[position, "label"] = label
    return DataLoader(Readings(frame, OFFSETS[client]), SETTINGS["batch_size"], shuffle=True)


def held_out_loader():
    return DataLoader(Readings(pd.read_parquet(ROOT / "data/tables/test.parquet")), 64)
""",
    "distillation.py": """
from torch.nn import functional as F


def soft_loss(student, teacher, temperature):
    return F.cross_entropy(student / temperature, F.softmax(teacher / temperature, dim=1))
""",
    "training.py": """
import os

import torch
import yaml
from torch.nn import functional as F

from config import ROOT, SETTINGS
from network import teacher


def rate(lr, round_number):
    schedule = yaml.safe_load((ROOT / "schedule.yaml").read_text())
    return lr * schedule["factor"] if round_number >= schedule["milestone"] else lr


def train(model, loader, client, lr=0.1):
    optimizer = torch.optim.SGD(model.parameters(), rate(lr, client.round))
    total = 0.0
    for x, y in loader:
        out = model(x)
        loss = F.cross_entropy(out, y)
        if client.round >= SETTINGS["distil_from"]:
            from distillation import soft_loss

            weight = float(os.environ.get("WEAR_DISTIL_WEIGHT", "0.5"))
            loss = loss + weight * soft_loss(out, teacher()(x).detach(), SETTINGS["temperature"])
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        total += loss.item()
    return total / len(loader)
""",
    "evaluation.py": """
import json

import torch
from torch.nn import functional as F

from config import ROOT

OUTPUTS = ROOT / "outputs"


def keep_if_best(model, loss):
    record = OUTPUTS / "best.json"
    if not record.exists() or loss < json.loads(record.read_text())["loss"]:
        record.write_text(json.dumps({"loss": loss}))
        torch.save(model.state_dict(), OUTPUTS / "best.pt")


@torch.no_grad()
def evaluate(model, loader):
    loss = sum(F.cross_entropy(model(x), y, reduction="sum").item() for x, y in loader) / len(loader.dataset)
    OUTPUTS.mkdir(exist_ok=True)
    with open(OUTPUTS / "log.txt", "a") as log:
        log.write(f"loss {loss:.4f}\\n")
    keep_if_best(model, loss)
    return {"loss": loss}
""",
    "distilling.py": """
import raysim as rs
from evaluation import evaluate
from network import Net
from tables import held_out_loader, site_loader
from training import train

def experiment():
    return rs.Simulation(
        data=rs.data.Loaders(site_loader, test=held_out_loader(), clients=20, sizes=16),
        model=Net,
        local=rs.Local(train=train),
        evaluation=rs.Evaluation(function=evaluate),
        cohort=3,
        rounds=6,
    )
""",
    "arrays.py": """
import tomllib
from functools import cache

import h5py
import numpy as np
import torch
from PIL import Image
from torch.utils.data import TensorDataset

from config import ROOT


@cache
def gains():
    with open(ROOT / "sites.toml", "rb") as file:
        return tomllib.load(file)["gain"]


def read(path):
    with np.load(path) as arrays:
        return arrays["x"], arrays["y"]


def site_dataset(client):
    parts = [read(path) for path in sorted(ROOT.glob(f"data/arrays/site_{client}_*.npz"))]
    x, y = (np.concatenate(columns) for columns in zip(*parts))
    x = x * gains().get(f"site_{client}", gains()["default"])
    with Image.open(ROOT / f"data/masks/site_{client}.png") as mask:
        x = x * (np.asarray(mask) > 0)
    excluded = (ROOT / "data/excluded.txt").read_text().split()
    keep = [row for row in range(len(y)) if f"{client}/{row}" not in excluded][:16]
    return TensorDataset(torch.tensor(x[keep]), torch.tensor(y[keep]))


def held_out_dataset():
    with h5py.File(ROOT / "data/test.h5") as file:
        return TensorDataset(torch.tensor(file["x"][:]), torch.tensor(file["y"][:]))
""",
    "losses.py": """
from torch.nn import functional as F


def smoothed(out, y):
    return F.cross_entropy(out, y, reduction="none", label_smoothing=0.1)
""",
    "finetuning.py": """
import raysim as rs
from arrays import held_out_dataset, site_dataset
from config import SETTINGS
from losses import smoothed
from network import Net

def experiment():
    return rs.Simulation(
        data=rs.data.TorchDataset(site_dataset, held_out_dataset(), clients=20, classes=3, sizes=16),
        model=Net,
        loss=smoothed,
        local=rs.Local(rs.optimizers.SGD(lr=0.1), epochs=1, batch_size=SETTINGS["batch_size"]),
        cohort=3,
        rounds=6,
    )
""",
}


def examples(seed, count=20):
    x = np.random.default_rng(seed).normal(size=(count, 4)).astype("float32")
    return {"x": x, "y": x[:, :3].argmax(1)}


def table(seed, count=16):
    drawn = examples(seed, count)
    return pd.DataFrame(drawn["x"], columns=list("abcd")).assign(label=drawn["y"])


def layer(seed, outputs):
    return {"weight": torch.tensor(examples(seed, outputs)["x"]), "bias": torch.zeros(outputs)}


def write_project():
    """Write the project into the working directory."""
    for folder in ("data/tables", "data/arrays", "data/masks", "weights"):
        Path(folder).mkdir(parents=True)
    for name, text in SOURCES.items():
        Path(name).write_text(text.lstrip("\n"))
    for client in range(CLIENTS):
        table(client).to_parquet(f"data/tables/site_{client}.parquet")
        np.savez(f"data/arrays/site_{client}_march.npz", **examples(client))
        Image.new("L", (4, 1), 255).save(f"data/masks/site_{client}.png")
    table(100, 60).to_parquet("data/tables/test.parquet")
    with h5py.File("data/test.h5", "w") as file:
        file.update(examples(100, 60))
    pd.DataFrame({"site": range(CLIENTS), "offset": 0.0}).to_csv("data/offsets.csv", index=False)
    sql("CREATE TABLE corrections (site INTEGER, position INTEGER, label INTEGER)")
    save_file(layer(101, 6), "weights/body.safetensors")
    save_file(layer(102, 3), "weights/teacher.safetensors")


# The edits. Each acts on the project in the working directory.

LATE_TABLE = f"data/tables/site_{LATE_CLIENT}.parquet"
LATE_ARRAYS = f"data/arrays/site_{LATE_CLIENT}_march.npz"


def write(name, text):
    Path(name).write_text(text)


def append(name, text):
    write(name, Path(name).read_text() + text)


def replace(name, old, new):
    text = Path(name).read_text()
    assert old in text, f"{name} does not contain {old!r}"
    write(name, text.replace(old, new))


def sql(statement):
    with closing(sqlite3.connect("data/review.db")) as db, db:
        db.execute(statement)


def reformat_settings():
    settings = json.loads(Path("settings.json").read_text())
    write("settings.json", json.dumps(settings, indent=4, sort_keys=True))


def compress_tables():
    for path in Path("data/tables").iterdir():
        pd.read_parquet(path).to_parquet(path, compression="zstd")


def restore_data_from_backup():
    shutil.copytree("data", "backup", copy_function=shutil.copyfile)
    shutil.rmtree("data")
    Path("backup").rename("data")


def describe_weights():
    weights = {name: tensor.clone() for name, tensor in load_file("weights/body.safetensors").items()}
    save_file(weights, "weights/body.safetensors", metadata={"licence": "MIT"})


def move_reader_to_helpers():
    reader = 'def read(path):\n    with np.load(path) as arrays:\n        return arrays["x"], arrays["y"]\n'
    write("helpers.py", f"import numpy as np\n\n\n{reader}")
    replace("arrays.py", reader, "from helpers import read\n")


def convert_units_and_keep_the_date():
    before = Path(LATE_ARRAYS).stat()
    drawn = examples(LATE_CLIENT)
    np.savez(LATE_ARRAYS, x=drawn["x"] * 2.54, y=drawn["y"])
    os.utime(LATE_ARRAYS, ns=(before.st_atime_ns, before.st_mtime_ns))


def mask_a_broken_sensor():
    mask = Image.new("L", (4, 1), 255)
    mask.putpixel((1, 0), 0)
    mask.save(f"data/masks/site_{LATE_CLIENT}.png")


def clip_outliers_of_the_test_table():
    frame = pd.read_parquet("data/tables/test.parquet")
    frame.assign(d=frame["d"].clip(-1.5, 1.5)).to_parquet("data/tables/test.parquet")


def correct_the_last_test_label():
    with h5py.File("data/test.h5", "r+") as file:
        file["y"][-1] = (file["y"][-1] + 1) % 3


HARMLESS = {
    "distilling": [
        lambda: append("README.md", "\nAsk site 4 for more.\n"),
        lambda: replace("settings.json", ": 100", ": 300"),
        reformat_settings,
        lambda: append("schedule.yaml", "# Try 0.3 next.\n"),
        compress_tables,
        lambda: pd.read_parquet(LATE_TABLE).assign(shift="night").to_parquet(LATE_TABLE),
        lambda: sql("CREATE INDEX i ON corrections (site)"),
        lambda: replace("evaluation.py", ":.4f", ":.6f"),
        lambda: replace("training.py", "total", "summed"),
    ],
    "finetuning": [
        lambda: os.environ.update(WEAR_JOB_NUMBER="4712"),
        restore_data_from_backup,
        describe_weights,
        move_reader_to_helpers,
        lambda: append("losses.py", "\n\ndef hinge(out, y):\n    return F.multi_margin_loss(out, y)\n"),
    ],
}
"""For each script, edits that change none of its numbers."""
HARMFUL = {
    "distilling": {
        "a new teacher behind lru_cache": lambda: save_file(layer(103, 3), "weights/teacher.safetensors"),
        "a late weight in the environment": lambda: os.environ.update(WEAR_DISTIL_WEIGHT="0.9"),
        "an override file appears": lambda: write("settings.local.json", '{"temperature": 4}'),
        "a fix in a module that is imported late": lambda: replace(
            "distillation.py", "return F", "return temperature**2 * F"
        ),
        "corrections for one client in SQLite": lambda: sql(
            f"INSERT INTO corrections VALUES ({LATE_CLIENT}, 13, 0), ({LATE_CLIENT}, 14, 1)"
        ),
        "one client's offset in a table in memory": lambda: replace(
            "data/offsets.csv", f"\n{LATE_CLIENT},0.0", f"\n{LATE_CLIENT},0.4"
        ),
        "outliers of the test table are clipped": clip_outliers_of_the_test_table,
    },
    "finetuning": {
        "one client's units, with the file's old date": convert_units_and_keep_the_date,
        "a glob finds another file of one client": lambda: np.savez(
            f"data/arrays/site_{LATE_CLIENT}_april.npz", **examples(105, 5)
        ),
        "one client's gain in cached TOML": lambda: append("sites.toml", f"site_{LATE_CLIENT} = 1.5\n"),
        "one client's mask in a PNG": mask_a_broken_sensor,
        "one test label in HDF5": correct_the_last_test_label,
    },
}
"""For each script, edits that change a number of its first four rounds."""
