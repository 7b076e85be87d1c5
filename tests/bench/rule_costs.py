"""Times a client update under several rules, in the experiment of examples/tuned_mnist.yaml.

    python -m tests.bench.rule_costs [FIELD=VALUE ...]

The rules take turns, twice, and the faster turn counts. Start-up and evaluation are left out.
"""

import sys
from pathlib import Path

import raysim as rs

FILE = Path(__file__).parents[2] / "examples" / "tuned_mnist.yaml"
ROUNDS = 40
RULES = {
    "FedAvg": {},
    "SCAFFOLD": {"rule": rs.rules.Scaffold()},
    "FedDyn": {"rule": rs.rules.FedDyn()},
    "top-k with error feedback": {"uplink": (rs.compressors.Feedback(rs.compressors.TopK(0.01)),)},
    "FedGA (two passes)": {"rule": rs.rules.FedGA(beta=0.05)},
}

if __name__ == "__main__":
    base = rs.Simulation.from_yaml(FILE.read_text().partition("\nstudy:")[0], sys.argv[1:])
    base = base.replaced({"rounds": ROUNDS, "evaluate_every": ROUNDS, "local.optimizer.lr": 0.05})
    turns = [
        [base.replaced(each).run(None, progress=False).seconds for each in RULES.values()] for _ in range(2)
    ]
    best = list(map(min, *turns))
    for name, seconds in zip(RULES, best, strict=True):
        print(f"{name}: {1e6 * seconds / ROUNDS / base.cohort:.0f} µs, {seconds / best[0]:.1f} times FedAvg")
