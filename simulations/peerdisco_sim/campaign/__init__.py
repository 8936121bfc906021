"""Running schedules, one or many, and reporting their results."""
