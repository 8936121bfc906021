"""From the inputs of a task to the records that its function gets."""
