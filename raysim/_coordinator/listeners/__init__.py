"""Receivers of a run's events: the user's callbacks, log files, loggers and Ray's metrics."""
