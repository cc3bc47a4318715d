"""Batch jobs on stored inputs and on datasets."""
