"""A plug-in of pytest: ``-m first`` runs tests of every package but the loggers, in five minutes on two cores.

The tier has whole files, but for their slow tests. So other files need not be imported, and a test's sample of cases is
the same as without tiers. Its tests may take about 430 seconds in all, by ``--seconds``. Leave out files that start
Ray, compile loops or need more than the extra ``test``.
"""

from pathlib import Path

import pytest

TESTS = Path(__file__).parent
NAMES = {
    ".": "architecture bounds describe readme result sampling single_entries tiers",
    "aggregators": "laws numbers",
    "attacks": "backdoor effect labels without_rounds",
    "bench": "decoder_bench measuring",
    "channel": "answer channel channel_refusals clients encoding",
    "cli": "commands",
    "clock": "kept_state looks message_times own_steps round_clock shared_link skipped_rounds",
    "cluster": "kuberay launchers",
    "compressors": "bits by_layer feedback formats naive refusals rounding stochastic_sign topk",
    "core": "callable_parts memory own_loss private_names server streams values",
    "core/common": "norms",
    "core/machine": "job_memory vectors",
    "data": "arrays augment digits image_folder leaf own_data partitions sphere synthetic text torch_dataset",
    "data/common": "convert loading",
    "data/pixels": "image_files images",
    "data/tables": "broken_tables encoding table_runs",
    "devices": "devices held_out_clients tables",
    "doctor": "cluster experiment",
    "effects": "law messages",
    "engine": "batches formulas function round_plan terms totals",
    "engine/examples": "file_array",
    "engine/forms": "loop",
    "engine/machine": "alignment threads",
    "engine/rows": "mixing row_store",
    "engine/training": "summation",
    "evaluation": "guessed_loss held_out test_sets",
    "files": "file_systems",
    "files/tables": "reading",
    "losses": "batch_loss trained_labels",
    "metrics": "metrics",
    "models": "copies tabular theory",
    "network": "client_parameters random_functions several_inputs torch_generator",
    "network/layers": "recurrent stacked_functions",
    "objectives": "adversarial",
    "optimizers": "armijo constants refusals sam schedules updates",
    "own_code": "flower rules",
    "planning": "dry_run machines plan",
    "privacy": "clip mechanism refusals",
    "probes": "fit numbers replay",
    "promise": "earlier_runs moved_readers plain_parts surface version",
    "proposal": "guesses proposing",
    "reference": "each_form",
    "report": "brief headline plots progress tables written_table",
    "rules": "aliases alignment averaging bits desloc diloco fedexp fednova fedprox gossip late leader "
    "lost_clients mime noloco refusals scaffnew scaffold slowmo special_cases tracking",
    "runtime": "launch",
    "runtime/actors": "late_actors",
    "runtime/audit": "plain_copies",
    "runtime/cluster": "survey",
    "runtime/folder": "interruptions resuming",
    "runtime/listeners": "log_lines",
    "runtime/measuring": "examples_seen",
    "runtime/preparation": "device",
    "selection": "costs draws own",
    "service": "client fetching log_reader overview packing states submitting",
    "spec": "changed dotted_paths own_parts own_settings reading replaced_lists",
    "stored": "identity",
    "study": "study summary two_way",
    "topologies": "spectrum topologies",
    "tuning": "choice direction field_spaces spaces sweep sweep_table",
    "tuning/papers": "claims",
    "tuning/population": "population_own trials",
    "tuning/regimes": "noise stepsize",
    "tuning/results": "ranking verdict",
    "tuning/search": "adaptive",
    "tuning/tune": "sweep_room trainable",
    "user_code": "fingerprint",
    "web": "access cluster_runs root_paths untrusted",
    "zoo": "laws",
}
"""The files ``test_NAME.py`` of each folder."""
FILES = {TESTS / folder / f"test_{name}.py" for folder, names in NAMES.items() for name in names.split()}


def pytest_configure(config):
    config.addinivalue_line("markers", "first: the first tier, which tests/first_tier.py lists")


def pytest_itemcollected(item):
    if item.path in FILES and not item.get_closest_marker("slow"):
        item.add_marker(pytest.mark.first)


def pytest_ignore_collect(collection_path, config):
    """Import only the files that the README's command needs."""
    if not collection_path.match("test_*.py"):
        return None
    match config.option.markexpr:
        case "first":
            needed = collection_path in FILES
        case "not first and not slow":
            needed = collection_path not in FILES
        case "slow":
            needed = "mark.slow" in collection_path.read_text()
        case _:
            needed = True
    return None if needed else True  # False would overrule --ignore
