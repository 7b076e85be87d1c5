"""Compare a prediction of `raysim regimes` with tuning at that value, and with two rules of thumb.

    python examples/regimes/check_prediction.py examples/regimes/regimes_width.yaml [PATH=VALUE]...

It reuses the runs of that command. Tuning at the predicted value gets as many trials and seeds as each measured one.
The usual rule multiplies the last tuned field by the growth of the cohort, and divides it by that of any other axis.
"""

import sys
from pathlib import Path

import pandas as pd

import raysim as rs

SEEDS = 5
FIRST_SEED = 100  # the probe has not used these


def work(ends: pd.DataFrame) -> float:
    """Parameters times training examples, from the last rows of runs that send whole models."""
    return (ends["bits_up"] / 32 / ends["client_updates"] * ends["examples_seen"]).sum()


file = Path(sys.argv[1])
probe = rs.tuning.Regimes.from_yaml(file.read_text(), sys.argv[2:], file.stem)
probe.run(folder=f"runs/{file.stem}")
[found], block = probe.findings.values(), probe.block
[value], largest = block.predict, block.values[-1]

predicted = probe.predict(value).replaced(seed=FIRST_SEED)
kept = found.settings(largest)
factor = value / largest if block.along == "cohort" else largest / value
*_, rate = kept
variants = {
    "tuned there": predicted.replaced(kept),
    "predicted": predicted,
    "kept": predicted.replaced(kept),
    "usual rule": predicted.replaced(kept | {rate: factor * kept[rate]}),
}
fixed = {label: {"over": dict.fromkeys(kept)} for label in list(variants)[1:]}
tune = {
    "over": list(kept),
    "trials": block.trials_for(len(kept)),
    "seeds": block.seeds,
    "recheck": 0,
    "variants": fixed,
}
target = None if block.target is None else {block.metric: block.target}
study = rs.Study(f"{file.stem}-check", variants, SEEDS, target=target, tune=tune).run()
print(study.table("text"))
small = pd.DataFrame(
    rows[-1] for rows in pd.read_json(f"runs/{file.stem}/tried/trials.jsonl", lines=True)["rows"]
)
large = study.tuning.variants["tuned there"].trials()
print(f"Parameters times examples: {work(small):.3g} for the prediction, {work(large):.3g} for tuning there.")
