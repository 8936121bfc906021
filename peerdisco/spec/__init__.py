"""What a client, a coordinator and a worker agree on about a job: options, limits and formats."""
