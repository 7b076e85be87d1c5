"""The stages that ``raysim plan`` expects of a job, and their time on pretended workers."""

from pathlib import Path

from raysim._jobs.hardware_description import Hardware
from raysim._tools.planning.job_forecast import read_job_parts
from raysim._tools.planning.measure_run_costs import RunCosts
from raysim._tools.planning.schedule_replay import replay_stages
from tuning.sweeps.forecast_stages import Stage, estimate_regimes_work

SECOND = RunCosts(1.0)


def stage_of(*stacks, **options):
    """Stacks of these sizes that may train at once."""
    return Stage(list(stacks), **options)


def parts_of(text, *overrides):
    return read_job_parts(text, list(overrides), Path("job.yaml"))[0]


def stages_of_regimes(probe):
    return [stage for part in estimate_regimes_work(probe) for stage in part.stages]


def replay(stages, workers, costs=SECOND, start_s=0.0, share=0.0):
    for stage in stages:
        stage.proposing_s = 0.0
    return replay_stages(dict.fromkeys(stages, costs), Hardware(share=share, most=workers), start_s)
