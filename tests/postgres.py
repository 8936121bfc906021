"""A real PostgreSQL server on loopback, which leaves nothing behind."""

import os
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path

from peerdisco.host.free_ports import free_ports

PROGRAMS = max(
    (path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None
)
IS_INSTALLED = bool(PROGRAMS and find_spec("psycopg") and find_spec("duckdb"))
MISSING = "needs Debian's package postgresql, psycopg and duckdb"
PASSWORD = "pw-7c1e-of-the-test"
WAIT_S_MAX = 60


class Postgres:
    """The superuser `admin` needs no password. `team` owns the database, and needs one."""

    def __init__(self, folder, settings):
        self._folder = folder
        self._user = "nobody" if os.getuid() == 0 else None  # The server refuses to run as root.
        (self.port,) = free_ports("127.0.0.1", 1)
        self._settings = {
            "port": self.port,
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": "",
            **settings,
        }
        self.admin_url = f"postgresql://admin@127.0.0.1:{self.port}/postgres"
        self.url = self.admin_url.replace("admin", f"team:{PASSWORD}")
        if self._user:
            shutil.chown(folder, self._user)
        options = ["--username=admin", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync"]
        assert self._launch("initdb", *options).wait(WAIT_S_MAX) == 0, self.log
        (folder / "data/pg_hba.conf").write_text(
            "host all admin 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n"
        )

    @property
    def log(self):
        return (self._folder / "log").read_text(errors="replace")

    def _launch(self, program, *arguments):
        with (self._folder / "log").open("ab") as log:
            command = [PROGRAMS / program, "-D", "data", *arguments]
            return subprocess.Popen(
                command, cwd=self._folder, user=self._user, stdout=log, stderr=log
            )

    def start(self):
        options = (f"--{name}={value}" for name, value in self._settings.items())
        self._process = self._launch("postgres", *options)
        deadline = time.monotonic() + WAIT_S_MAX
        while subprocess.call([PROGRAMS / "pg_isready", "-q", "-d", self.admin_url]):
            assert self._process.poll() is None, self.log
            assert time.monotonic() < deadline, self.log
            time.sleep(0.05)

    def stop(self):
        """Stop without a checkpoint, as in a crash."""
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait(WAIT_S_MAX)

    def connect(self, **options):
        import psycopg

        return psycopg.connect(self.admin_url, options="-c role=team", **options)

    def run(self, statement, parameters=None):
        """Run SQL as `team`, and return the rows of its first statement."""
        with self.connect(autocommit=True) as connection:
            cursor = connection.execute(statement, parameters)
            return cursor.fetchall() if cursor.description else None

    def psql(self, command):
        """Run a command as the superuser, and return its output."""
        arguments = [PROGRAMS / "psql", "-XqAt", "-c", command, self.admin_url]
        return subprocess.check_output(arguments, text=True).strip()


@contextmanager
def postgres(**settings):
    with tempfile.TemporaryDirectory(prefix="peerdisco-postgres-") as folder:
        server = Postgres(Path(folder), {"fsync": "off", **settings})
        try:
            server.start()
            server.psql(
                f"create user team password '{PASSWORD}'; alter database postgres owner to team;"
                "alter schema public owner to team"
            )
            yield server
        finally:
            server.stop()
