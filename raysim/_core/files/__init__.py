"""Files and folders: paths in an experiment, names of folders, encodings of text, locks, and storage at URLs."""
