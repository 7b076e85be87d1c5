"""A sweep that an earlier release has recorded, without the fields that came later."""

from tests.tuning.parts import defined
from tuning.search.staged_search import StagedSearch
from tuning.storage import resuming
from tuning.storage.run_records import Run
from tuning.storage.write_sweep_yaml import text_with_digests


def kept_on_resuming(folder, sweep, changes, stopped):
    """The (trial, status) of the runs that still count when the options of a sweep change.

    Its only run is trial 1, with the values ``stopped``, which a scheduler has stopped.
    """
    text = text_with_digests(defined(**sweep))
    earlier = text.replace("keep_checkpoints: 2\n", "")
    assert earlier != text
    now = defined(**sweep | changes)
    runs = [Run(1, 0, stopped, "stopped", [])]
    kept = resuming.match_stored_runs(earlier, text_with_digests(now), StagedSearch(now), runs, folder)
    return [(run.trial, run.status) for run in (runs if kept is None else kept)]
