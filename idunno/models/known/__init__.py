"""What the planner, the sandbox and images must agree on. Each subject has one table."""
