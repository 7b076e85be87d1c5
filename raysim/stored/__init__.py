"""Stored runs: the files of a run's folder, and how they are read and checked. Each file imports only those below it.

network_source.py   builds a result's network and examples, without the data
single_parts.py     builds one part of an experiment whose others are not at hand
same_experiment.py  reads a run's experiment, and refuses one that the run did not begin with
identity.py         decides whether a stored result belongs to an experiment
digests.py          digests what many experiments read, each thing once
origin.py           records what a run begins with: experiment, data, network
effects.py          says what each field of an experiment changes
earlier/            what folders of earlier formats lack, inferred from what they have
outline.py          records what networks and figures need of the data
moved_files.py      finds data and code that have moved with a result's folder
client_models.py    reads one client's own model from a checkpoint
reading.py          reads a folder for results, figures and commands
checkpoint.py       writes, uploads, finds and reads checkpoints
row_files.py        writes and reads the rows that clients keep, without copying all of them
report_files.py     keeps the report of a study, sweep or search of regimes, and knows when it is outdated
mirror.py           keeps a working folder and a URL alike, for sweeps and probes
owner.py            decides who may write and delete: one process, and only raysim's own files
manifest.py         records what a run has written, and checks files against that record
storage.py          reads and writes files on a disk or behind a URL, and uploads a working folder

A run in progress writes its folder through ``runtime/folder/run_folder.py``, which lists the files.
"""
