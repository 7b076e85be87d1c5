"""What a protocol would say of an experiment, which need not be able to run."""

from raysim._jobs.study.settings_in_prose import settings_as_text


def settings_in_protocol(experiment, tuned=()):
    return str(sorted(settings_as_text(experiment, tuned).items()))
