"""How a model's process finds out that it is sick (decision 84)."""
