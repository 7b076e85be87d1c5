"""Infers what run folders and records of legacy formats left out."""
