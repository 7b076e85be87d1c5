"""The process and its libraries: cores, memory, signals, open files, imports, CPU kernels, and torch's private API."""
