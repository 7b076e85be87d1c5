"""Where clients' examples are stored, and the order in which they are read.

examples_on_disk.py          streams examples from a file or from CPU memory
file_array.py                an array that stays in a file; row_file_reader.py reads its rows
epoch_position.py            each client's position in its examples, if it resumes there in the next round
lazy_permutation.py          random orders that are too long to store, or that last across rounds
shared_partition_sampler.py  the examples of workers that all draw from the whole training set
evaluation_sets.py           test and held-out sets
"""
