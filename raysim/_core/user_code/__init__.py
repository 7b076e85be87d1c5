"""The user's own functions and classes in an experiment.

``import_paths.py`` imports them, and ``_core/callable_components.py`` calls them with the fields of a file.
``traversal.py`` finds all that they can reach, for these purposes:

code_digests.py       digests it, so that runs of changed code are neither reused nor resumed
source_snapshot.py    keeps the text of its modules for a job
variable_snapshot.py  notices and undoes what the code changes
reset_components.py   undoes what a run has left in the attributes of a component

``file_events.py`` follows its use of files. ``file_reads.py`` and ``dataset_digests.py`` digest what it reads, for the
record in ``run_inputs.py``, and ``undo_file_changes.py`` undoes what a trial has written.

``names_in_bytecode.py``, ``user_modules.py`` and ``environment_variable_reads.py`` find the names, modules and
environment variables that the code uses. ``fingerprint.py`` hashes values. ``yaml_code_header.py`` writes the digests
into a stored experiment, ``record_comparison.py`` compares them, and ``find_moved_code.py`` finds code that has moved.
``user_error_tracebacks.py`` shortens tracebacks.
"""
