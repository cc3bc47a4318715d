"""Compiles single estimators in a model's process, whichever code calls them (decision 26)."""
