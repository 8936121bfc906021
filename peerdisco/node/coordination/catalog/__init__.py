"""Finds jobs by name: the job records, the archive of ended jobs, and job listings."""
