"""Finds what makes a model's own code slow, for `idunno models NAME` (decision 96)."""
