"""The code behind ``raysim plan``: time, memory and traffic of an experiment on a cluster (see ``cost_model.py``).

``raysim predict``, which applies a trained model to new rows, is in ``raysim/cli/predictions.py``.
"""
