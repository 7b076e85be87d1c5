"""Papers that keep their runs, as they do under ``raysim papers``."""

from tuning.storage.run_cache import RunCache


def run_in(folder, paper, size, fresh=False, **options):
    """Run a paper or a study file with its runs in a folder; None keeps none."""
    return paper.run(size, RunCache(folder, fresh), **options)
