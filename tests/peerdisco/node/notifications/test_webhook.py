"""Two real nodes post to a web server on this machine."""

import json
import logging
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

import peerdisco
from peerdisco import jobpack
from peerdisco.cli.start import peerdisco as command_line
from peerdisco.client.errors import NotFound, PeerdiscoError, Refused
from peerdisco.node.notifications.hazards import HazardCheck
from peerdisco.spec.reports.safe_texts import HIDDEN
from peerdisco_common.urls import SCHEDULE_TAG
from tests.peerdisco.end_to_end.conftest import wait_until

KEY = "s3cr3t"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status = self.server.respond(message)
        self.server.requests.append((status, self.path, message))
        self.send_response(status, self.path)
        self.send_header("Location", "/elsewhere")
        if status == 429:
            self.send_header("Retry-After", "600")
        self.end_headers()
        self.wfile.write(self.server.body or self.path.encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def receiver():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests, server.respond = [], lambda _: 200
        server.body = b""
        server.url = f"http://127.0.0.1:{server.server_port}/{KEY}?a=%2F"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def cluster(nodes, monkeypatch, caplog):
    monkeypatch.setenv("no_proxy", "*")
    caplog.set_level(logging.DEBUG)
    cluster = peerdisco.connect(nodes[0].address)
    yield cluster
    cluster.webhook.remove()
    for schedule in cluster.schedules.list():
        cluster.schedules.remove(schedule.name)
    wait_until(lambda: not any(peerdisco.DDFS(cluster).list(SCHEDULE_TAG)), "the cleanup")
    assert not any(KEY in record.getMessage() for record in caplog.get_records("call"))


@pytest.fixture
def run(nodes):
    def run(*words, stdin=None):
        result = CliRunner().invoke(command_line, [*words, "--peer", nodes[1].address], input=stdin)
        assert KEY not in result.output
        return result

    return run


@pytest.mark.ci
def test_the_commands_set_test_and_remove_the_webhook(cluster, receiver, run):
    assert run("webhook", "set", stdin=receiver.url + "\n").exit_code == 0
    test_id = json.loads(run("webhook", "test", "--json").output)["id"]
    ((_, path, message),) = receiver.requests
    assert (path, message["id"], message["event"]) == (f"/{KEY}?a=%2F", test_id, "test")
    assert "no successful runs" in run("webhook", "show").output
    cluster.secrets.set("HOOK", receiver.url)
    assert cluster.webhook.set(secret="HOOK", successes=True) == cluster.webhook.show()
    assert "peerdisco.webhook" not in [secret.name for secret in cluster.secrets.list()]
    with pytest.raises(Refused, match="webhook rm"):
        cluster.secrets.remove("HOOK")
    assert run("webhook", "rm").exit_code == 0
    cluster.secrets.remove("HOOK")
    with pytest.raises(NotFound, match="no webhook"):
        cluster.webhook.test()


@pytest.mark.ci
@pytest.mark.ci
def test_skipped_files_and_records_are_reported_until_a_run_skips_nothing(
    cluster, receiver, run, tmp_path
):
    pytest.importorskip("duckdb")

    def trigger(**files):
        for name, text in files.items():
            (tmp_path / f"{name}.csv").write_text(text)
        result = run("schedule", "trigger", "load", "--wait")
        assert result.exit_code == 0, result.output

    def list_details():
        return [message["detail"] for _, _, message in receiver.requests]

    (tmp_path / "program").mkdir()
    program = tmp_path / "program/load.py"
    program.write_text(
        f"import peerdisco\nsource = '{tmp_path}/*.csv'\n"
        "new = peerdisco.read(source, schema={'n': int}, not_in='tag://skipping')\n"
        "new.write('tag://skipping', mode='append', max_failed_inputs=0.9, max_bad_records=5)\n"
    )
    cluster.webhook.set(receiver.url)
    run("schedule", "add", "load", str(program), "--cron", "0 0 1 1 *")
    trigger(a="n\n1\ntwo\n", b="other\n2\n")
    assert "done, skipped 1 file and 1 bad record" in run("schedule", "list").output
    assert f"({tmp_path}/b.csv)" in run("schedule", "show", "load").output
    wait_until(lambda: "bad files or records: load" in run("status").output, "the notice")
    wait_until(list_details, "the first message")
    trigger(c="other\n3\n")
    wait_until(lambda: list_details()[1:], "the second message")
    assert list_details() == [
        f"1 file and 1 bad record ({tmp_path}/b.csv)",
        f"2 files (new: {tmp_path}/c.csv)",
    ]
    trigger(b="n\n2\n", c="n\n3\n")
    assert cluster.schedules.show("load").skipped is None


def test_mistakes_are_explained_without_the_url(cluster, receiver):
    def check(reason, action, *arguments, **options):
        with pytest.raises(PeerdiscoError, match=reason) as error:
            action(*arguments, **options)
        assert KEY not in str(error.value)
        assert str(receiver.server_port) not in str(error.value)

    for url in (KEY, f"ftp://127.0.0.1/{KEY}", f"http://127.0.0.1:{KEY}/", f"{receiver.url} x"):
        check("URL is invalid", cluster.webhook.set, url)
    check("name of a secret", cluster.webhook.set, secret=receiver.url)
    check("either a URL or", cluster.webhook.set)
    cluster.webhook.set(receiver.url)
    for status, reason in ((307, "never followed"), (404, "HTTP 404")):
        receiver.respond = lambda _, status=status: status
        check(reason, cluster.webhook.test)
    assert len(receiver.requests) == 2
    cluster.webhook.set(receiver.url.replace("http", "https"))
    check("TLS handshake", cluster.webhook.test)
    viewer = peerdisco.connect(cluster.tokens.create(read_only=True).client).webhook
    for action in (viewer.show, viewer.test, viewer.remove, lambda: viewer.set(receiver.url)):
        with pytest.raises(Refused, match="read-only"):
            action()


@pytest.mark.ci
def test_a_failure_is_retried_and_shown_until_it_is_delivered(
    cluster, receiver, run, nodes, tmp_path
):
    program, fixed = tmp_path / "program.py", tmp_path / "fixed"
    check = f"assert os.path.exists({str(fixed)!r}), 'postgres://ana:{KEY}@db/shop'"
    program.write_text(f"import os\n{check}")
    receiver.respond = lambda message: 403 if "AssertionError" in message["text"] else 200
    cluster.webhook.set(receiver.url)
    cluster.schedules.add("load", program, cron="0 0 29 2 *")
    with pytest.raises(PeerdiscoError):
        cluster.schedules.trigger("load", wait=True)
    wait_until(lambda: "1 notification not delivered yet" in run("status").output, "the notice")
    assert [run("status").exit_code, run("status", "--check").exit_code] == [0, 1]
    assert "HTTP 403" in run("webhook", "show").output
    with urllib.request.urlopen(f"http://{nodes[1].address}/metrics") as response:
        assert b'peerdisco_schedule_problem{schedule="load",state="failed"} 1' in response.read()

    def accepted():
        return [message for status, _, message in receiver.requests if status == 200]

    fixed.touch()
    cluster.schedules.trigger("load", wait=True)
    wait_until(accepted, "the message after the rejected one")
    receiver.respond = lambda _: 200
    cluster.webhook.set(receiver.url)
    wait_until(lambda: len(accepted()) == 2 and not run("status", "--check").exit_code, "the retry")
    recovered, failed = accepted()
    assert (recovered["event"], failed["event"]) == ("schedule_recovered", "schedule_failed")
    assert failed == receiver.requests[0][2]
    assert failed["detail"] == (
        f"program.py exited with status 1: AssertionError: {HIDDEN} (at program.py, line 2)"
    )


@pytest.mark.ci
def test_a_format_is_stored_and_used(cluster, receiver, run):
    assert run("webhook", "set", receiver.url, "--format", "healthchecks").exit_code == 0
    assert cluster.webhook.show().successes
    cluster.webhook.test()
    assert receiver.requests[0][1].startswith(f"/{KEY}/log?a=")
    with pytest.raises(PeerdiscoError, match="use one of json, teams"):
        cluster.webhook.set(receiver.url, format="msteams")


@pytest.mark.ci
def test_a_ping_that_healthchecks_ignores_is_no_delivery(cluster, receiver):
    cluster.webhook.set(receiver.url, format="healthchecks")
    for body, reason in [
        (b"OK (not found)", "no check with this URL"),
        (b"OK (rate limited)", "rate limit"),
        (b"OK (rate-limited)\n", "rate limit"),
    ]:
        receiver.body = body
        with pytest.raises(PeerdiscoError, match=reason):
            cluster.webhook.test()
    for receiver.body in (b"OK", b"Created", b"x" * 100_000):
        cluster.webhook.test()


@pytest.mark.ci
def test_no_node_sends_anything_before_retry_after(cluster, receiver, nodes, tmp_path):
    receiver.respond = lambda _: 429
    cluster.webhook.set(receiver.url, successes=True)
    (tmp_path / "empty.py").touch()
    cluster.schedules.add("load", tmp_path / "empty.py", cron="0 0 29 2 *")
    cluster.schedules.trigger("load", wait=True)
    wait_until(lambda: "429" in cluster.webhook.show().error, "a refused delivery")
    receiver.respond = lambda _: 200
    for node in nodes:
        assert not node.do(node.node.notifier.sender.send_waiting, time.time())
    assert len(receiver.requests) == 1
    assert node.do(node.node.notifier.sender.send_waiting, time.time() + 601)


@pytest.mark.ci
def test_status_names_secrets_and_programs_that_will_fail(cluster, nodes, run, tmp_path):
    (tmp_path / "empty.py").touch()
    cluster.schedules.add("load", tmp_path / "empty.py", cron="0 0 29 2 *")
    cluster.secrets.set("SHOP", "value")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(jobpack, "PYTHON", "3.9")
        patch.setattr("peerdisco.node.assembly.facts_of_workers", lambda members: [])
        for node in nodes:
            patch.setattr(node.node._secrets, "_cipher", AESGCM(bytes(32)))
        wait_until(lambda: "schedules need: load" in run("status").output, "the hazards")
        checked = run("status", "--check")
        assert (checked.exit_code, "has changed: SHOP" in checked.output) == (1, True)
    wait_until(lambda: not run("status", "--check").exit_code, "a healthy status")
    cluster.secrets.remove("SHOP")


@pytest.mark.ci
def test_only_the_pythons_of_workers_make_a_program_unrunnable(
    cluster, nodes, tmp_path, monkeypatch
):
    def is_reported(*pythons):
        announced = []
        node = nodes[0].node
        nodes[0].do(
            HazardCheck(node._secrets, node.scheduler, lambda: pythons, announced.append).refresh
        )
        return bool(announced)

    def refuse(_data, python):
        raise jobpack.BadPack("another defect")

    (tmp_path / "empty.py").touch()
    cluster.schedules.add("load", tmp_path / "empty.py", cron="0 0 29 2 *")
    assert is_reported("3.9")
    assert not is_reported("3.9", jobpack.PYTHON)
    assert not is_reported("3.99")
    assert not is_reported()
    monkeypatch.setattr(jobpack, "parse", refuse)
    assert not is_reported("3.9")
