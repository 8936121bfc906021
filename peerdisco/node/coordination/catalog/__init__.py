"""Where jobs are found by name: their records, their archive, and lists of them."""
