"""Makes studies, a sweep and regimes that the release 7c846e47 got wrong, and some like them that it got right.

In a checkout of that release, with its own environment:
    python make_wrong_studies.py FOLDER
    tar -czf 7c846e47-wrong.tar.gz -C FOLDER .
"""

import os
import shutil
import sys
from pathlib import Path

import raysim as rs

BASE = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: LR}, steps: 2, batch_size: 8}
rounds: 6
"""
COSINE = "{name: Cosine, lr: 0.3, rounds: 6}"
TUNE = "tune: {trials: 2, recheck: 0}"
ONE = "variants: {a: {}}"
FILES = {
    "cut": (COSINE, f"study: {{{ONE}, budget: {{client_updates: 10}}}}"),
    "cut-rounds": (COSINE, f"study: {{{ONE}, budget: {{rounds: 3}}}}"),
    "cut-tuned": (COSINE, f"study: {{{ONE}, budget: {{client_updates: 10}}, {TUNE}}}"),
    "condition": (
        0.1,
        f"rule: {{name: FedProx, mu: 0.1}}\nstudy: {{{ONE}, conditions: {{c: {{rule.mu: 1}}}}, {TUNE}}}",
    ),
    "layers": (0.1, f"study: {{variants: {{a: {{local.layers: [{{min_axes: 2, lr: 0.01}}]}}}}, {TUNE}}}"),
    "rare": (0.1, "study: {variants: {a: {}, b: {evaluate_every: 3}}, target: {accuracy: 0.3}}"),
    "stop": (0.1, f"stop: [{{patience: 1}}]\nstudy: {{{ONE}, {TUNE}}}"),
    "losses": (0.1, "study: {variants: {a: {}, b: {loss: LabelSmoothing}}}"),
    "right": (COSINE, f"study: {{{ONE}, budget: {{client_updates: 1000}}}}"),
    "right-tuned": (0.1, f"study: {{{ONE}, budget: {{client_updates: 10}}, {TUNE}}}"),
    "sweep": (COSINE, "sweep: {over: {local.optimizer.lr.lr: [0.1, 0.3]}, at: {client_updates: 10}}"),
    "sweep-right": (COSINE, "sweep: {over: {local.optimizer.lr.lr: [0.1, 0.3]}, at: {client_updates: 1000}}"),
    "sweep-rare": (
        0.1,
        "sweep: {over: {local.optimizer.lr: [0.3]}, variants: {a: {}, b: {evaluate_every: 3}}, "
        "metric: bits_up, at: {accuracy: 0.3}}",
    ),
    "regimes": (
        COSINE,
        "regimes: {along: cohort, values: [2, 3], budget: {client_updates: 10}, trials: 2, seeds: 1}",
    ),
}

if __name__ == "__main__":
    place = Path(sys.argv[1])
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True)
    os.chdir(place)
    for name, (lr, block) in FILES.items():
        text = BASE.replace("LR", str(lr)) + block
        Path(f"{name}.yaml").write_text(text)
        if name.startswith("sweep"):
            table = rs.tuning.sweep(f"{name}.yaml", folder=name).table()
        elif name == "regimes":
            table = rs.tuning.Regimes.from_yaml(text, name=name).run(folder=name).table()
        else:
            table = rs.Study.from_yaml(text, name=name).run(name).table()
        table.to_csv(f"{name}.csv")
    for file in [*Path().rglob("*.png"), *Path().rglob("lock")]:
        file.unlink()
