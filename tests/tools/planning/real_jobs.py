"""Compares ``raysim plan`` with two real jobs, on an idle machine: python -m tests.tools.planning.real_jobs"""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.system.docs.samples import write_play
from tests.tuning.regimes.speed_up import EXAMPLE

STUDY = """
data: Digits
partition: {name: Dirichlet, clients: 50, alpha: 0.5}
model: {name: MLP, hidden: [256]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 10, batch_size: 16}
cohort: 25
rounds: 60
evaluate_every: 10
study:
  variants: {FedAvg: {}, FedAvgM: {rule: FedAvgM}}
  seeds: 8
  tune: {trials: 13}
"""
JOBS = {
    "a tuned study": ("compare", STUDY, []),
    "a search of regimes": (
        "regimes",
        EXAMPLE.read_text(),
        ["regimes.seeds=2", "regimes.trials=7", "regimes.budget={rounds: 5}"],
    ),
}


def run_command(folder, *words):
    command = [sys.executable, "-m", "raysim", *words]
    return subprocess.run(command, cwd=folder, check=True, stdout=subprocess.PIPE, text=True).stdout


def main():
    for name, (command, text, overrides) in JOBS.items():
        with tempfile.TemporaryDirectory() as folder:
            write_play(Path(folder))
            Path(folder, "job.yaml").write_text(text)
            plan = json.loads(run_command(folder, "plan", "job.yaml", "--json", *overrides))
            begin = time.perf_counter()
            run_command(folder, command, "job.yaml", *overrides)
            real_s = time.perf_counter() - begin
        predicted_s = 3600 * plan["hours"]
        print(
            f"{name}, {plan['runs']} runs in {plan['at_once']} processes: predicted {predicted_s:.0f} s, "
            f"real {real_s:.0f} s, error {predicted_s / real_s - 1:+.0%}",
            flush=True,
        )


if __name__ == "__main__":
    main()
