"""The options, limits and formats of jobs, which clients, coordinators and workers share."""
