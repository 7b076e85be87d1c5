"""Who hears of a run's events: the user's process, log files, loggers and Ray's metrics."""
