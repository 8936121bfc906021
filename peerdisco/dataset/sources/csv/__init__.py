"""CSV, whose types are guessed from a sample and checked by the tasks."""
