"""Names that evaluation functions usually give their numbers, and which direction of each is better."""

from __future__ import annotations

import re
from typing import Literal

Mode = Literal["min", "max"]

_LARGE = (
    "acc top1 top5 f1 f1_score precision recall auc roc_auc dice iou miou mIoU map mAP psnr ssim bleu "
    "ndcg mrr reward"
)
_SMALL = "error mse rmse mae mape nll ppl bpc wer cer fid"
USUAL: dict[str, Mode] = {
    name: "max" if name in _LARGE.split() else "min" for name in f"{_LARGE} {_SMALL}".split()
}
"""A name whose sign differs between programs, such as elbo, is not among them."""

BUILT_IN: dict[str, Mode] = {
    "loss": "min",
    "accuracy": "max",
    "balanced_accuracy": "max",
    "macro_f1": "max",
    "auroc": "max",
    "average_precision": "max",
    "calibration_error": "min",
    "perplexity": "min",
    "r2": "max",
    "mean_absolute_error": "min",
}
"""The names of raysim's own metrics, which a function may use too."""

SHARES = {name for name, mode in (USUAL | BUILT_IN).items() if mode == "max"} - {"psnr", "reward"}
"""The metrics that are perfect at 1."""

_COLUMN = re.compile(
    r"(?:val_|train_|kind\d+_)?(?:(?:server|own|tuned|client|unseen)_(.+?)(?:_(?:mean|median|worst|best|min|max))?|(.*))",
    re.DOTALL,
)


def metric_of_column(column: str) -> str:
    """Return the metric that a column measures: "dice" for "val_client_dice_worst"."""
    match = _COLUMN.fullmatch(column)
    assert match is not None
    return match[1] or match[2]
