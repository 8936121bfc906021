"""Details of a job's tasks: pages of single tasks, and a survey of all."""
