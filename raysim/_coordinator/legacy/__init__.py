"""Runs of earlier formats: how their checkpoints are read, and what their releases computed wrongly."""
