"""Evaluation: the models to measure, the data, and the clients."""
