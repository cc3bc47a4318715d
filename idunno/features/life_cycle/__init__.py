"""What users see of the life of processes: sleep, stops, and why the last ones ended."""
