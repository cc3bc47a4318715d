"""A model's processes, below the hosts: their interface and records, and why they stop."""
