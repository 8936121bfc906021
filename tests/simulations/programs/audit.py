"""A module that the programs import, with a database connection of its own."""

import contextlib
import os
import sqlite3


def insert(value):
    path = f"{os.environ['PEERDISCO_SHARED']}/audit.db"
    with contextlib.closing(sqlite3.connect(path)) as database, database:
        database.execute("create table if not exists log (value)")
        database.execute("insert into log values (?)", [value])
    return value
