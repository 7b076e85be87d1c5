"""What a cohort asks of a backend: local steps, phases and passes, with their settings.

phases.py                      training of some layers only, for another length, or on other examples
inference_passes.py            forward passes that rules ask for
training_inputs_and_result.py  a request to train: start, steps and result; step_by_step_training.py runs one step at a
                               time
per_layer_optimizer.py         settings by layer, as one optimiser
per_trial_hyperparameters.py   hyperparameters that differ between rows; row_arithmetic.py computes with them
"""
