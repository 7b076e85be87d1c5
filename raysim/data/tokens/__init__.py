"""Texts as tokens: their documents, files and rows."""
