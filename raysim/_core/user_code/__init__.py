"""The user's own functions and classes in an experiment.

``import_paths.py`` imports them, and ``_core/callable_components.py`` calls them with the fields of a file.
``traversal.py`` finds all that they can reach, for these purposes:

code_record.py       digests it, so that runs of changed code are neither reused nor resumed
sources.py           keeps the text of its modules for a job
saved_variables.py   undoes what a trial of the code has changed
component_copies.py  undoes what a run has left in the attributes of a component

``bytecode.py``, ``user_modules.py`` and ``environment.py`` find the names, modules and environment variables that the
code uses. ``fingerprint.py`` hashes values, and ``watched_variables.py`` notices when they change. ``code_header.py``
writes the digests into a stored experiment, ``record_comparison.py`` compares them, and ``search_folders.py`` finds
code that has moved. ``errors.py`` shortens tracebacks.
"""
