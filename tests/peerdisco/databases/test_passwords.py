"""A connection function that would carry a password into its job is recognized."""

import os
import sys
import textwrap
from functools import partial

import cloudpickle
import pytest

pytest.importorskip("duckdb", reason="needs duckdb")

from peerdisco.dataset.databases.passwords import contains_password
from peerdisco.program.modules import own_modules_by_value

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
    "connect = lambda: open_it(password=b'hunter2')",
    "connect = lambda: open_it(password='mypassword')",
    "connect = lambda: open_it(password='/k3Jd8sQ+w==')",
    "connect = lambda: open_it(password='a{b}c9!')",
    "connect = lambda: open_it(password='WINTER_2026')",
    "connect = lambda: open_it(password=os.environ.get('SHOP', 'hunter2'))",
    "def connect():\n    word: str = 'hunter2'\n    return open_it(password=word)",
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
    "connect = lambda: open_it(password=load_settings().get('database', 'password'))",
    "ENV = {'password': 'db_password'}\nconnect = lambda: open_it(os.environ[ENV['password']])",
    "def connect():\n    pwd = '/srv/data'\n    return open_it(pwd)",
    """
    class Settings:
        def __getattr__(self, name): return os.environ[name]
    settings = Settings()
    connect = lambda: open_it(password=settings.SHOP)
    """,
    "ENV = {'password': 'DB_PW'}\nconnect = lambda: open_it(os.environ[ENV['password']])",
    "DB_PASSWORD = 'PGPASSWORD'\nconnect = lambda: open_it(password=os.environ[DB_PASSWORD])",
    "connect = lambda: open_it(password=os.environ['PIN'] + os.environ['OTP'])",
    "connect = lambda: open_it(password=f'token:{os.getenv(\"T\")}')",
    "LOGIN = {'password': '${DB_PW}'}\nconnect = lambda: open_it(**expand(LOGIN))",
    "NAME = 'SHOP'\ndef connect(): return open_it(password=os.environ[NAME])",
    "def connect(): return open_it(f'mysql://ada:{os.environ[\"SHOP\"]}@db/shop')",
    "def connect(): return open_it('host=db password=' + os.environ['SHOP'])",
    "LOGIN = {'password': '{}'}\ndef connect(): return open_it(LOGIN['password'].format(get()))",
    "def connect():\n    'Reads password=x from a file.'\n    return open_it(passfile='/etc/pass')",
]


def define(program, path):
    program = textwrap.dedent(program)
    if path.parent.exists():
        path.write_text(program)
    variables = {"__name__": "__main__", "os": os, "partial": partial, "open_it": dict}
    exec(compile(program, str(path), "exec"), variables)
    return variables["connect"]


@pytest.mark.quick
@pytest.mark.parametrize("program", WITH_PASSWORD + WITHOUT_PASSWORD)
def test_only_a_password_that_would_be_sent_is_found(program, tmp_path):
    connect = define(program, tmp_path / "program.py")
    assert contains_password(connect) == (program in WITH_PASSWORD)


@pytest.mark.parametrize("value", ["'hunter2'", "os.getenv('A')", "''", "None", "fetch('token')"])
def test_a_function_without_source_is_judged_by_its_byte_code(value, tmp_path):
    program = f"connect = lambda: open_it(host='db', password={value}, port=1)"
    assert contains_password(define(program, tmp_path / "no" / "file")) == ("hunter2" in value)


@pytest.mark.parametrize(
    "program",
    [
        "import shop_login\nconnect = lambda: open_it(password=shop_login.PASSWORD)",
        "from shop_login import open_shop\nconnect = lambda: open_shop()",
        "from shop_login import open_shop as connect",
    ],
)
def test_a_password_in_another_module_of_the_program_is_found(program, tmp_path, monkeypatch):
    (tmp_path / "shop_login.py").write_text(
        "import os\nPASSWORD = os.environ['SHOP']\ndef open_shop(): return dict(password=PASSWORD)"
    )
    monkeypatch.setenv("SHOP", "hunter2")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        connect = define(program, tmp_path / "program.py")
        with own_modules_by_value():
            assert b"hunter2" in cloudpickle.dumps(connect)
        assert contains_password(connect)
    finally:
        del sys.modules["shop_login"]


def test_unused_strings_of_another_module_are_not_searched(tmp_path, monkeypatch):
    (tmp_path / "shop_tools.py").write_text(
        "RESET = 'update users set password=NULL'\ndef open_shop(): return None"
    )
    monkeypatch.syspath_prepend(tmp_path)
    try:
        program = "import shop_tools\nconnect = lambda: shop_tools.open_shop()"
        assert not contains_password(define(program, tmp_path / "program.py"))
    finally:
        del sys.modules["shop_tools"]
