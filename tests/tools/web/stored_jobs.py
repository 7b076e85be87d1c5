"""Writes the folders of a sweep and a tuned study."""

import json

from raysim._jobs.study import colours
from tests.tools.web.made_runs import MadeRun, falling, row, with_fields
from tests.tuning.parts import LR, defined
from tuning.storage.run_records import Run, run_to_json_line
from tuning.storage.sweep_folder import sweep_text_digest
from tuning.storage.write_sweep_yaml import text_with_digests

LABEL = "keep 5% (no memory)"


def write_sweep(folder, curves, **options):
    """A sweep over the learning rates 1, 2, ..., given the losses by round of each seed of each."""
    text = text_with_digests(
        defined({LR: [i + 1.0 for i in range(len(curves))]}, seeds=len(curves[0]), **options)
    )
    runs = [
        Run(i, seed, {LR: i + 1.0}, "finished", [row(r, loss) for r, loss in enumerate(losses)])
        for i, seeds in enumerate(curves)
        for seed, losses in enumerate(seeds)
    ]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "sweep.yaml").write_text(text)
    (folder / "trials.jsonl").write_text(
        "".join(f"{run_to_json_line(run, sweep_text_digest(text))}\n" for run in runs)
    )


def write_tuned_study(folder):
    variants = {"plain": "tune", LABEL: "keep-5"}  # other folders called tune are Ray's, and not scanned
    for i, (label, name) in enumerate(variants.items()):
        write_sweep(folder / "tuning" / name, [[[2.3, loss - 0.1 * i]] for loss in (0.9, 0.5, 0.7)])
        for seed in (0, 1):
            place = MadeRun(folder / f"{name}-{seed}", with_fields(seed=seed)).add(falling(3)).end().path
            colours.record(place, "s", i, label)
    (folder / "tuning" / "variants.json").write_text(json.dumps({"name": "s", "variants": variants}))
