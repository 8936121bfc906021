"""Disco's REST API, under `/disco/` and `/ddfs/`, for programs that were written for Disco."""
