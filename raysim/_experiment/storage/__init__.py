"""Stored runs: the files of a run's folder, and how they are read and checked. Each file imports only those below it.

rebuild_network.py        builds a result's network and examples, without the data
load_component.py         builds one component of an experiment whose others are unavailable
experiment_comparison.py  reads a run's experiment, and refuses one that the run did not begin with
result_matching.py        decides whether a stored result belongs to an experiment
digests.py                digests what many experiments read, each thing once
provenance.py             records what a run begins with: experiment, data, network
field_effects.py          says what each field of an experiment changes
legacy/                   what folders of earlier formats lack, inferred from what they have
data_outline.py           records what networks and figures need of the data
moved_files.py            finds data and code that have moved with a result's folder
client_models.py          reads one client's own model from a checkpoint
reading.py                reads a folder for results, figures and commands
checkpoint.py             writes, uploads, finds and reads checkpoints
remote_rows.py            lets workers write and read their checkpoint files at a URL directly
row_files.py              writes and reads the rows that clients keep, without copying all of them
report_files.py           keeps the report of a study, sweep or search of regimes, and knows when it is outdated
url_mirror.py             keeps a working folder and a URL alike, for sweeps and probes
folder_lock.py            decides who may write and delete: one process, and only raysim's own files
manifest.py               records what a run has written, and checks files against that record
file_io.py                reads and writes files on a disk or behind a URL, and uploads a working folder

A run in progress writes its folder through ``_coordinator/run_folder/writer.py``, which lists the files.
"""
