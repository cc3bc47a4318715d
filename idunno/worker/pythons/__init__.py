"""What a worker needs for another Python than its own (decision 120)."""
