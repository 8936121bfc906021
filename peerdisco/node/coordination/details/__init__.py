"""Reports on a job's tasks: pages of individual tasks, and statistics over all (the *survey*)."""
