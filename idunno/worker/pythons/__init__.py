"""The Pythons of models (decision 120)."""
