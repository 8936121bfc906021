"""A connection function that would carry a password into its job is recognized."""

import os
import textwrap
from functools import partial

import pytest

pytest.importorskip("duckdb", reason="needs duckdb")

from peerdisco.dataset.databases.passwords import contains_password

WITH_PASSWORD = [
    "connect = lambda: open_it(host=os.environ['HOST'], password='hunter2')",
    "connect = lambda: open_it(**{'user': 'ada', 'passwd': 'hunter2'})",
    "WORD = 'hunter2'\ndef connect(): return open_it(password=WORD)",
    "DB_PASSWORD = 'hunter2'\ndef connect(): return open_it('ada', DB_PASSWORD)",
    "CONFIG = {'db': {'password': 'hunter2'}}\ndef connect(): return open_it(**CONFIG['db'])",
    "CONFIG = {'word': 'hunter2'}\ndef connect(): return open_it(password=CONFIG['word'])",
    "WORD = 'hunter2'\ndef connect(): return open_it(f'mysql://ada:{WORD}@{os.getenv(\"H\")}/db')",
    "WORD = 'hunter2'\ndef connect(): return open_it('host=db password=' + WORD)",
    "def connect():\n    word = 'hunter2'\n    return open_it(password=word)",
    "def connect():\n    args = {}\n    args['password'] = 'hunter2'\n    return open_it(**args)",
    "def connect(password='hunter2'): return open_it('ada', password)",
    "def login(): return {'password': 'hunter2'}\ndef connect(): return open_it(**login())",
    "class Login: password = 'hunter2'\ndef connect(): return open_it('ada', Login.password)",
    "connect = (lambda word: lambda: open_it(password=word))('hunter2')",
    "connect = partial(open_it, {'password': 'hunter2'})",
    """
    class Database:
        def __init__(self): self.password = 'hunter2'
        def connect(self): return open_it('ada', self.password)
    connect = Database().connect
    """,
]
WITHOUT_PASSWORD = [
    "connect = lambda: open_it(user='ada', password=os.environ['SHOP_PASSWORD'])",
    "connect = lambda: open_it(user='ada', password='')",
    "connect = partial(open_it, password=None)",
    "NAME = 'SHOP'\ndef connect(): return open_it(password=os.environ[NAME])",
    "def connect(): return open_it(f'mysql://ada:{os.environ[\"SHOP\"]}@db/shop')",
    "def connect(): return open_it('host=db password=' + os.environ['SHOP'])",
    "LOGIN = {'password': '{}'}\ndef connect(): return open_it(LOGIN['password'].format(get()))",
    "def connect():\n    'Reads password=x from a file.'\n    return open_it(passfile='/etc/pass')",
]


def define(program, path, module="__main__"):
    program = textwrap.dedent(program)
    if path.parent.exists():
        path.write_text(program)
    variables = {"__name__": module, "os": os, "partial": partial, "open_it": dict}
    exec(compile(program, str(path), "exec"), variables)
    return variables["connect"]


@pytest.mark.quick
@pytest.mark.parametrize("program", WITH_PASSWORD + WITHOUT_PASSWORD)
def test_only_a_password_that_would_be_sent_is_found(program, tmp_path):
    connect = define(program, tmp_path / "program.py")
    assert contains_password(connect) == (program in WITH_PASSWORD)


@pytest.mark.parametrize(("value", "is_found"), [("'hunter2'", True), ("os.getenv('A')", False)])
def test_a_function_without_source_is_judged_by_its_names(value, is_found, tmp_path):
    connect = define(f"connect = lambda: open_it(password={value})", tmp_path / "no" / "file")
    assert contains_password(connect) == is_found


@pytest.mark.parametrize(("module", "is_found"), [("__main__", True), ("settings", False)])
def test_a_global_of_an_imported_module_is_not_sent(module, is_found, tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP", "hunter2")
    program = "PASSWORD = os.environ['SHOP']\ndef connect(): return open_it(password=PASSWORD)"
    assert contains_password(define(program, tmp_path / "settings.py", module)) == is_found
