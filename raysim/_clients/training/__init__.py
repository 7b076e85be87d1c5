"""What a cohort asks of a backend: local steps, phases and passes, with their settings.

phases.py                   training of some layers only, for another length, or on other examples
forward_passes.py           forward passes that rules ask for
local_training.py           a request to train: start, steps and result; single_steps.py runs one step at a time
per_layer_optimizer.py      settings by layer, as one optimiser
per_row_hyperparameters.py  hyperparameters that differ between rows; row_arithmetic.py computes with them
"""
