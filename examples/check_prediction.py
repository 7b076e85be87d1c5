"""Compare a prediction of `raysim regimes` with tuning at that value, and with two rules of thumb.

    python examples/check_prediction.py examples/regimes_cohort.yaml [PATH=VALUE]...

It reuses the runs of that command. Tuning at the predicted value gets 16 trials, with as many seeds as the probe.
Scaling multiplies the server's learning rate by the growth of the cohort, and divides it by that of any other axis.
"""

import sys
from pathlib import Path

import raysim as rs

SEEDS = 5
FIRST_SEED = 100  # the probe has not used these
SERVER = "rule.server.lr"

file = Path(sys.argv[1])
probe = rs.tuning.Regimes.from_yaml(file.read_text(), sys.argv[2:], file.stem)
probe.run(folder=f"runs/{file.stem}")
[found], block = probe.findings.values(), probe.block
[value], largest = block.predict, block.values[-1]

predicted = probe.predict(value).replaced(seed=FIRST_SEED)
kept = found.settings(largest)
factor = value / largest if block.along == "cohort" else largest / value
variants = {
    "tuned there": predicted.replaced(kept),
    "predicted": predicted,
    "kept": predicted.replaced(kept),
    "scaled linearly": predicted.replaced(kept | {SERVER: factor * kept[SERVER]}),
}
fixed = {label: {"over": dict.fromkeys(kept)} for label in list(variants)[1:]}
tune = {"over": list(kept), "trials": 16, "seeds": block.seeds, "recheck": 0, "variants": fixed}
target = None if block.target is None else {block.metric: block.target}
study = rs.Study(f"{file.stem}-check", variants, SEEDS, target=target, tune=tune).run()
print(study.table("text"))
work = study.tuning.variants["tuned there"].trials()["client_updates"].sum()
print(f"Client updates: {found.client_updates:,} for the prediction, {work:,} for tuning there.")
