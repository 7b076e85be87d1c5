"""The user's own functions and classes in an experiment.

``import_paths.py`` imports them, and ``_core/callable_components.py`` calls them with the fields of a file.
``traversal.py`` finds all that they can reach, for these purposes:

code_record.py       digests it, so that runs of changed code are neither reused nor resumed
sources.py           keeps the text of its modules for a job
saved_variables.py   undoes what a trial of the code has changed
component_copies.py  undoes what a run has left in the attributes of a part

``code_header.py`` writes the records into a stored experiment, and ``errors.py`` shortens tracebacks.
"""
