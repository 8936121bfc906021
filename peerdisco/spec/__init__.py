"""The options, limits and formats of jobs, which clients, coordinators and workers share.

A module that defines an exception must keep its place, because stored errors are pickled with the
module's name.
"""
