"""Checks and errors before a node exists."""

import asyncio
import logging
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from aiohttp.http_exceptions import BadHttpMessage

from peerdisco.errors import ConfigurationError
from peerdisco.host.data_directory import data_directory
from peerdisco.host.free_ports import free_ports
from peerdisco.host.logs import _is_not_a_second_close, _is_worth_logging
from peerdisco.host.tls import MutualTls
from peerdisco.node.startup.daemon import Options, _build_config
from peerdisco.node.startup.invitation import Invitation
from peerdisco.node.startup.startup import (
    check_names,
    choose_node_name,
    choose_ports,
    claim_directory,
    find_busy_port,
)

pytestmark = pytest.mark.ci


@pytest.mark.quick
def test_a_new_directory_is_made_and_claimed_once(tmp_path):
    root = tmp_path / "new" / "data"
    with (
        claim_directory(root),
        pytest.raises(ConfigurationError, match=f"in use.*process id {os.getpid()}"),
        claim_directory(root),
    ):
        pass
    with claim_directory(root):
        assert (root / "format").exists()


@pytest.mark.quick
def test_a_foreign_directory_is_refused_and_not_changed(tmp_path):
    (tmp_path / "thesis.doc").write_text("precious")
    with (
        pytest.raises(ConfigurationError, match=r"not a peerdisco.*thesis\.doc"),
        claim_directory(tmp_path),
    ):
        pass
    assert ["thesis.doc"] == sorted(entry.name for entry in tmp_path.iterdir())


@pytest.mark.quick
def test_the_root_of_a_new_disk_counts_as_empty(tmp_path):
    (tmp_path / "lost+found").mkdir()
    with claim_directory(tmp_path):
        assert (tmp_path / "format").exists()


@pytest.mark.quick
def test_an_unusable_directory_is_refused_with_a_hint(tmp_path):
    (tmp_path / "file").write_text("")
    with (
        pytest.raises(ConfigurationError, match=r"cannot use the data directory .*--data"),
        claim_directory(tmp_path / "file" / "data"),
    ):
        pass


@pytest.mark.quick
def test_the_first_start_skips_busy_ports_and_later_ones_keep_the_port(tmp_path):
    busy, free = free_ports("127.0.0.1", 2)
    with socket.socket() as other:
        other.bind(("127.0.0.1", busy))
        other.listen()
        peer, client = choose_ports(tmp_path, None, ("127.0.0.1", free))
        assert client == free
        with pytest.raises(ConfigurationError, match=rf"127\.0\.0\.1:{busy} \(TCP\)"):
            choose_ports(tmp_path, ("127.0.0.1", peer), ("127.0.0.1", busy))
    assert (peer, client) == choose_ports(tmp_path, None, None)


@pytest.mark.quick
def test_a_node_keeps_its_name(tmp_path):
    names = [choose_node_name(tmp_path, told) for told in (None, "ada", None, "eve", None)]
    assert [socket.gethostname(), "ada", "ada", "eve", "eve"] == names


@pytest.mark.quick
def test_a_name_that_is_not_valid_utf_8_is_accepted(tmp_path):
    assert choose_node_name(tmp_path, os.fsdecode(b"J\xf6rg")) == "J?rg"
    assert choose_node_name(tmp_path, None) == "J?rg"
    (tmp_path / "name").write_bytes(b"J\xf6rg")  # as earlier versions wrote it there
    assert choose_node_name(tmp_path, None) == "J\N{REPLACEMENT CHARACTER}rg"


@pytest.mark.quick
def test_ports_are_checked_for_ipv4_and_ipv6():
    """Regression: a port that was taken only for IPv6 caused a raw asyncio error."""
    peer, client = free_ports("127.0.0.1", 2)
    with socket.socket(socket.AF_INET6) as other:
        other.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        try:
            other.bind(("::", peer))
        except OSError:
            pytest.skip("this machine has no IPv6")
        other.listen()
        told = f"cannot listen on [::]:{peer} (TCP): Address already in use"
        assert told == find_busy_port("", peer, "127.0.0.1", client)


@pytest.mark.quick
def test_a_start_on_a_full_disk_leaves_the_directory_usable(tmp_path):
    (tmp_path / "lock").write_text("")
    (tmp_path / "format.new").write_text("")
    with claim_directory(tmp_path):
        assert "peerdisco 2\n" == (tmp_path / "format").read_text()
    assert not (tmp_path / "format.new").exists()


@pytest.mark.quick
@pytest.mark.parametrize(
    ("message", "error", "told"),
    [
        ("Error handling request from %s", BadHttpMessage("no HTTP"), False),
        ("Unhandled exception", asyncio.InvalidStateError(), False),
        ("Error handling request from %s", asyncio.InvalidStateError(), True),
        ("Unhandled exception", OSError(), True),
    ],
)
def test_errors_of_the_http_server_are_logged_unless_clients_cause_them(message, error, told):
    exc_info = (type(error), error, None)
    record = logging.LogRecord("aiohttp.server", logging.ERROR, "", 0, message, (), exc_info)
    assert _is_worth_logging(record) is told


@pytest.mark.quick
async def test_a_connection_that_closes_twice_logs_no_traceback(caplog):
    """This is a bug of CPython, on a real transport; where it is fixed, nothing is logged."""

    class Closes(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport

        def resume_writing(self):
            self.transport.close()

    loop = asyncio.get_running_loop()
    ours, theirs = socket.socketpair()
    theirs.setblocking(False)
    transport, _ = await loop.create_connection(Closes, sock=ours)
    asyncio_log = logging.getLogger("asyncio")
    asyncio_log.addFilter(_is_not_a_second_close)
    try:
        transport.write(bytes(4 << 20))
        while await loop.sock_recv(theirs, 1 << 20):
            pass
        await asyncio.sleep(0.01)
        loop.call_exception_handler({"message": "another", "exception": AttributeError("x")})
    finally:
        asyncio_log.removeFilter(_is_not_a_second_close)
        theirs.close()
    assert ["another"] == [record.getMessage() for record in caplog.records]


@pytest.mark.parametrize("is_journal", [True, False])
def test_only_the_journal_gets_lines_without_a_timestamp(tmp_path, *, is_journal):
    program = (
        "import logging; from peerdisco.host.logs import set_up_logging; "
        "set_up_logging('info', node='a'); logging.getLogger('part').info('hello')"
    )
    with (tmp_path / "log").open("w+") as log:
        read = os.fstat(log.fileno())
        journal = f"{read.st_dev}:{read.st_ino if is_journal else read.st_ino + 1}"
        subprocess.run(
            [sys.executable, "-c", program],
            env=os.environ | {"JOURNAL_STREAM": journal},
            stderr=log,
            check=True,
        )
        log.seek(0)
        line = log.read()
    assert "INFO    a part hello" in line
    assert is_journal is (re.match(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", line) is None)


@pytest.mark.quick
def test_a_machine_may_have_any_name(tmp_path, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: os.fsdecode(b"J\xf6rg"))
    assert "J?rg" == choose_node_name(tmp_path, None)
    assert "北京" == choose_node_name(tmp_path, "北京")
    assert "a?[31mb" == choose_node_name(tmp_path, "a\x1b[31mb")


@pytest.mark.quick
def test_names_that_cannot_be_announced_are_refused():
    check_names("北" * 100, None, "127.0.0.1:1")
    with pytest.raises(ConfigurationError, match=r"420 bytes together, at most 400"):
        check_names("北" * 100, "z" * 120, None)


@pytest.mark.quick
def test_a_user_without_a_home_must_name_a_data_directory(monkeypatch):
    """As in a container that runs as a numeric user."""
    for name in ("HOME", "PEERDISCO_DATA", "STATE_DIRECTORY", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(os, "getuid", lambda: 54321)
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    with pytest.raises(ConfigurationError, match=r"no home directory.*--data"):
        data_directory(None)
    with pytest.raises(ConfigurationError, match="cannot resolve ~/data"):
        data_directory("~/data")
    assert Path("/data") == data_directory("/data")
    monkeypatch.setenv("XDG_STATE_HOME", "/state")
    assert Path("/state/peerdisco") == data_directory(None)


@pytest.mark.quick
async def test_an_international_name_is_converted_for_certificates(tmp_path, monkeypatch):
    """Browsers and join tokens use its DNS form."""
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(2, 1, 0, "", ("127.0.0.1", 0))])
    options = Options(advertise="Bücher.example", slots=1)
    config = _build_config(tmp_path, options, Invitation(None, None, ()))
    assert "xn--bcher-kva.example" == config.names[0]
    MutualTls(bytes(32), bytes(32)).browser_context(config.names)
