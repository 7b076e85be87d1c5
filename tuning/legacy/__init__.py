"""Backward compatibility: resumes sweeps and searches of regimes that earlier releases wrote."""
