"""Loads a program's own functions, classes and modules, as `peerdisco/program/` has packed them."""
