"""Removes what jobs leave behind: old jobs, unused uploads and uncommitted output files."""
