"""Writes the folders of a sweep and a tuned study."""

import json

import yaml

from tests.tools.web.made_runs import MadeRun, falling, row, with_fields

LABEL = "keep 5% (no memory)"
LR = "local.optimizer.lr"


def write_sweep(folder, curves, **options):
    """A sweep over the learning rates 1, 2, ..., given the losses by round of each seed of each."""
    block = {"over": {LR: [i + 1.0 for i in range(len(curves))]}, "seeds": len(curves[0]), **options}
    experiment = with_fields(rounds=len(curves[0][0]) - 1, evaluation={"validation": 0}, sweep=block)
    runs = [
        {
            "trial": i,
            "seed": seed,
            "values": {LR: i + 1.0},
            "status": "finished",
            "rows": [row(r, loss) for r, loss in enumerate(losses)],
        }
        for i, seeds in enumerate(curves)
        for seed, losses in enumerate(seeds)
    ]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "sweep.yaml").write_text(yaml.safe_dump(experiment, sort_keys=False))
    (folder / "trials.jsonl").write_text("".join(f"{json.dumps(run)}\n" for run in runs))


def write_variant(place, variant, **facts):
    """Make a run one of the study "s"."""
    (place / "study_variant.json").write_text(json.dumps({"study": "s", "variant": variant, **facts}))


def write_tuned_study(folder):
    variants = {"plain": "tune", LABEL: "keep-5"}  # other folders called tune are Ray's, and not scanned
    for i, (label, name) in enumerate(variants.items()):
        write_sweep(folder / "tuning" / name, [[[2.3, loss - 0.1 * i]] for loss in (0.9, 0.5, 0.7)])
        for seed in (0, 1):
            place = MadeRun(folder / f"{name}-{seed}", with_fields(seed=seed)).add(falling(3)).end().path
            write_variant(place, i, label=label)
    (folder / "tuning" / "variants.json").write_text(json.dumps({"name": "s", "variants": variants}))
