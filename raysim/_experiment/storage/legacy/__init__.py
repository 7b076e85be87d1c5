"""Infers what run folders of legacy formats did not record."""
