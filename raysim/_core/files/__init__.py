"""Files and folders: paths, atomic writes, locks, encodings, URLs, a job's cached inputs, shared arrays, and tables."""
