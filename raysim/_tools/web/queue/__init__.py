"""Runs that are started from the page."""
