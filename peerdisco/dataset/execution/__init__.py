"""Query execution: submitting the job on the client, and running its tasks on workers."""
