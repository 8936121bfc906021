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

pytestmark = pytest.mark.ci

WITH_PASSWORD = [
    "connect = lambda: pymysql.connect(os.environ['HOST'], 'ada', 'hunter2')",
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
    "def connect():\n    user, word = 'ada', 'hunter2'\n    return open_it(password=word)",
    "def connect():\n    user, password = 'ada', 'hunter2'\n    return open_it(user, password)",
    "LOGIN = 'ada', 'hunter2'\ndef connect():\n    u, w = LOGIN\n    return open_it(password=w)",
    "LOGIN = ['ada', 'hunter2']\nconnect = lambda: open_it(password=LOGIN[1])",
    "def connect():\n    login = Login()\n    login.password = 'hunter2'\n    return login",
    "connect = lambda: open_it('mysql://ada:%s@%s/db' % ('hunter2', os.getenv('H')))",
    "WORD = 'hunter2'\nconnect = lambda: open_it('port=%d password=%s' % (port(), WORD))",
    "LOGIN = {'w': 'hunter2'}\nconnect = lambda: open_it('password=%(w)s' % LOGIN)",
    "connect = lambda: open_it('mysql://ada:{}@{}/db'.format('hunter2', os.getenv('H')))",
    "URL = 'mysql://ada:{w}@db'\nconnect = lambda: open_it(URL.format(w='hunter2'))",
    "LOGIN = {'w': 'hunter2'}\nconnect = lambda: open_it('password={w}'.format(**LOGIN))",
    "connect = lambda: open_it(host=os.environ['HOST'], password='TOP_SECRET')",
    "connect = partial(open_it, password='TOP_SECRET')",
    "LOGIN = {'password': 'TOP_SECRET'}\nconnect = lambda: open_it(**LOGIN)",
    "WORD = 'k3{}Jd8'\nconnect = lambda: open_it(password=WORD)",
    """
    class Database:
        def __init__(self): self.password = 'hunter2'
        def connect(self): return open_it('ada', self.password)
    connect = Database().connect
    """,
]
WITHOUT_PASSWORD = [
    "connect = lambda: pymysql.connect('db', 'ada', os.environ['SHOP'], 'shop')",
    "connect = lambda: cx_Oracle.connect('ada', os.environ['SHOP'], 'db/shop')",
    "def connect():\n    u, password = 'ada', os.getenv('A')\n    return open_it(u, password)",
    "def connect():\n    user, password = fetch('shop')\n    return open_it(user, password)",
    "def connect():\n    *_, password, b = *fetch(), 'x'\n    return open_it(password=password)",
    "connect = lambda: open_it('mysql://%s:%s@db' % ('ada', os.environ['PGPASSWORD']))",
    "connect = lambda: open_it('password=%s' % os.environ['PGPASSWORD'])",
    "connect = lambda: open_it('user=%s password=%s' % fetch('shop'))",
    "connect = lambda: open_it('mysql://{}:{!r}@db'.format('ada', os.environ['PGPASSWORD']))",
    "connect = lambda: open_it('{}:password={}'.format(*fetch('shop'), 'x'))",
    "connect = lambda: open_it('password={SHOP}'.format(**os.environ))",
    "connect = lambda: open_it('password={0.word}'.format(fetch('shop')))",
    "DB_PASSWORD = 'token:{}'\nconnect = lambda: open_it(password=DB_PASSWORD.format(get()))",
    "connect = lambda: open_it(**from_environment(dict(password='DB_PW')))",
    "connect = lambda: open_it(env_password='DB_PW')",
    "connect = lambda: open_it(password='${DB_PW}')",
    """
    LOGIN = {'password': 'DB_PW'}
    def connect():
        LOGIN['password'] = os.environ[LOGIN['password']]
        return open_it(**LOGIN)
    """,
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


@pytest.mark.quick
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
        "import shop_login\nconnect = lambda: open_it(password=getattr(shop_login, 'PASSWORD'))",
        "import shop_login\nconnect = lambda: open_it(**vars(shop_login))",
        "import shop_login\nconnect = lambda: open_it(shop_login.os.environ['HOST'])",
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


@pytest.mark.quick
def test_a_module_that_the_function_imports_is_searched(tmp_path, monkeypatch):
    (tmp_path / "shop_words.py").write_text("WORD = 'hunter2'")
    monkeypatch.syspath_prepend(tmp_path)
    program = "def connect():\n    from shop_words import WORD\n    return open_it(password=WORD)"
    try:
        assert contains_password(define(program, tmp_path / "program.py"))
    finally:
        sys.modules.pop("shop_words", None)


def test_unused_texts_of_another_module_are_not_passwords(tmp_path, monkeypatch):
    (tmp_path / "shop_tools.py").write_text(
        "RESET_PASSWORD = 'update users set password=NULL'\nFIELD_PASSWORD = 'new_password'\n"
        "def open_shop(): return None"
    )
    monkeypatch.syspath_prepend(tmp_path)
    try:
        program = "import shop_tools\nconnect = lambda: shop_tools.open_shop()"
        assert not contains_password(define(program, tmp_path / "program.py"))
    finally:
        del sys.modules["shop_tools"]
