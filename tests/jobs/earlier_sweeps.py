"""Folders of sweeps as earlier releases wrote them."""

import dataclasses

from tuning.storage.run_records import run_to_json_line
from tuning.storage.sweep_folder import sweep_text_digest


def rewrite_in_format_4(folder, runs):
    """Rewrite a sweep in format 4, which ranked personalised runs by the global model's loss."""
    text = (folder / "sweep.yaml").read_text().replace("client_loss", "loss")
    (folder / "sweep.yaml").write_text(text)
    lines = (run_to_json_line(dataclasses.replace(run, format=4), sweep_text_digest(text)) for run in runs)
    (folder / "trials.jsonl").write_text("".join(f"{line}\n" for line in lines))
