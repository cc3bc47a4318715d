"""`idunno try`."""
