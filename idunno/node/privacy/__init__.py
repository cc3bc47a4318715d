"""What users and readers get from each remote call (decision 122)."""
