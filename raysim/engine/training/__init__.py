"""What a cohort asks of a form: local steps, phases and passes, with their settings.

phases.py             trainings of some layers, of another length, or on other examples
passes.py             forward passes that rules ask for
local_training.py     a request to train: start, steps and result; single_steps.py runs one step at a time
by_layer.py           settings by layer, as one optimiser
per_row.py            hyper-parameters that differ between rows; arithmetic.py computes with them
"""
