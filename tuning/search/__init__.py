"""Chooses the configurations of a sweep without Ray.

spaces.py                                search spaces: lists of values, and ranges
typed_spaces.py                          reads a sweep's spaces with the types of their fields
default_ranges.py                        the fields that an experiment's components declare worth tuning, and ranges
                                         around their values
space_to_axis.py                         the round values that a search may try, numbered along each space
configuration_vectors.py                 configurations as vectors
gaussian_process.py, surrogate_model.py  the surrogate model, which predicts the scores of untried configurations
bayesian_optimisation.py                 the search that follows that model; studies, sweeps and regimes use it
scores.py                                turns runs into scores, of which less is better
staged_search.py                         the search of a sweep, with its state: ask it for runs, and tell it their
                                         results
neighbouring_configurations.py           configurations around a good one, without the model
headroom.py                              what a search could still gain, by a model of all its runs
probing.py                               goes on in looks: a second search, and plausible optima on new seeds
quasi_random.py                          draws that cover a cube evenly
"""
