"""The real Prometheus watches real daemons, set up by the very lines of `docs/monitoring.md`."""

import json
import os
import re
import shutil
import subprocess
import sys
import urllib.parse
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from peerdisco.demo.nodes import HOST, DaemonProcess
from peerdisco.host.free_ports import free_ports
from tests.peerdisco.end_to_end.conftest import CommandLine, Nodes, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("prometheus", "promtool")]

ROOT = Path(__file__).parents[4]
MANUAL = (ROOT / "docs/monitoring.md").read_text()
RULES = ROOT / "deploy/prometheus/alerts.yml"
DASHBOARD = ROOT / "deploy/grafana/peerdisco.json"
AS_IF_OPEN = "127.1"
"""Loopback to the system; a name to a node, which therefore demands TLS and tokens."""
JOB = """
import sys, time
from peerdisco import Job, result_iterator

def words(line, params):
    began = time.process_time()
    while time.process_time() < began + 0.3:
        pass
    return [(word, 1) for word in line.split()]

def count(pairs, params):
    yield "words", len(list(pairs))

job = Job().run(input=["raw://a b c"], map=words, reduce=count)
assert list(result_iterator(job.wait())) == [("words", 3)]
try:
    Job().run(input=["raw://a"], map=lambda line, params: 1 / 0).wait()
except Exception as error:
    assert "ZeroDivisionError" in str(error)
"""
peerdisco = CommandLine()


def run(*command, **settings):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **settings)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def block(language):
    """Return the first code block in a language from the manual's section on Prometheus."""
    section = MANUAL.partition("\n## Prometheus\n")[2]
    return section.partition(f"```{language}\n")[2].partition("```")[0]


class Watched:
    """Two nodes with TLS that have run two jobs, and a Prometheus that scrapes them."""

    def __init__(self, folder, stack):
        self.folder, self._start = folder, Nodes(folder)
        stack.callback(self._start.stop)
        self.ports: list[int] = []
        self.nodes: list[DaemonProcess] = []
        self._add("ada", "--log-format", "json", "--set", "storage.hedge_s=0.07")
        self.client = (self.nodes[0].root / "identity/client").read_text().strip()
        peerdisco("ddfs", "push", "rules", str(RULES), peer=self.client)  # for repair to send
        self._add("bob", join=peerdisco.json("token", "join", peer=self.client)["join"])
        path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
        shell = {"cwd": folder, "env": {**os.environ, "PEERDISCO": self.client, "PATH": path}}
        run("sh", "-ec", block("sh"), **shell)
        self._start_prometheus(stack)
        run(sys.executable, "-c", JOB, **shell)

    def _add(self, name, *options, join=None):
        self.ports += free_ports(HOST, 1)
        http = f"{AS_IF_OPEN}:{self.ports[-1]}"
        node = self._start(name, "--http", http, "--slots", "1", *options, join=join, wait=False)
        self.nodes.append(node)
        wait_until(lambda: "Use:" in node.log.read_text(), f"{name} is ready")

    def _start_prometheus(self, stack):
        targets = json.dumps([f"{HOST}:{port}" for port in self.ports])
        config = re.sub(r"targets: .*", f"targets: {targets}", block("yaml"))
        (self.folder / "prometheus.yml").write_text(config.replace("15s", "2s"))
        shutil.copy(RULES, self.folder)
        self._address = f"{HOST}:{free_ports(HOST, 1)[0]}"
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=series"]
        process = subprocess.Popen(
            ["prometheus", *options, f"--web.listen-address={self._address}", "--log.level=warn"],
            cwd=self.folder,
        )
        stack.callback(process.wait)
        stack.callback(process.kill)

    def ask(self, path, **query):
        url = f"http://{self._address}/api/v1/{path}?{urllib.parse.urlencode(query)}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
            return json.load(response)["data"]

    def expect(self, query):
        """Wait until a query has a result."""

        def has_result():
            with suppress(OSError):  # it is still starting
                return self.ask("query", query=query)["result"]
            return False

        wait_until(has_result, query)

    def curl(self, path, *options):
        place = f"node.peerdisco:{self.ports[0]}"
        trust = ["--cacert", "peerdisco-ca.pem", "--resolve", f"{place}:{HOST}", "--noproxy", "*"]
        url = f"https://{place}{path}"
        return run("curl", "-sS", *trust, "-H", f"Host: {HOST}", *options, url, cwd=self.folder)

    def read(self, path):
        token = (self.folder / "peerdisco.token").read_text().strip()
        return self.curl(path, "--fail", "-H", f"Authorization: Bearer {token}")


@pytest.fixture(scope="module")
def watched(tmp_path_factory):
    with ExitStack() as stack:
        made = Watched(tmp_path_factory.mktemp("watched"), stack)
        made.expect("sum(up) == 2")
        yield made


@pytest.mark.parametrize(
    "query",
    [
        'min(peerdisco_members{state="alive"}) == 2',
        'peerdisco_node_info{node="bob"}',
        'sum(peerdisco_jobs_ended_total{outcome="succeeded"}) == 1',
        'sum(peerdisco_jobs_ended_total{outcome="failed"}) == 1',
        "sum(peerdisco_jobs_active + peerdisco_slots_busy + peerdisco_tasks_waiting) == 0",
        'sum(peerdisco_task_attempts_total{outcome="succeeded"}) >= 2',
        'sum(peerdisco_task_attempts_total{outcome="failed_permanently"}) >= 1',
        "sum(peerdisco_task_read_bytes_total) > 0",
        "sum(peerdisco_shuffle_bytes_total) > 0",
        "sum(peerdisco_result_bytes_total) > 0",
        'sum(peerdisco_cpu_seconds_total{of="tasks"}) > 0.3',
        f"sum(peerdisco_repair_sent_bytes_total) >= {RULES.stat().st_size}",
        "min(peerdisco_disk_size_bytes) > 0",
    ],
)
def test_prometheus_sees_what_the_cluster_did(watched, query):
    watched.expect(query)


def test_each_query_of_the_dashboard_has_data(watched):
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        for target in panel["targets"]:
            query = target["expr"].replace("$job", "peerdisco")
            watched.expect(query.replace("$__rate_interval", "1m"))


def test_rules_and_dashboard_select_only_series_that_exist(watched):
    rules = [rule["query"] for group in watched.ask("rules")["groups"] for rule in group["rules"]]
    assert len(rules) == RULES.read_text().count("- alert:")
    for query in rules:
        watched.ask("query", query=query)
    dashboard = DASHBOARD.read_text().replace('\\"', '"').replace("$job", "peerdisco")
    for selector in set(re.findall(r"peerdisco_\w+(?:\{.*?\})?", " ".join([*rules, dashboard]))):
        # These nodes have no schedule with a problem, so `api/test_metrics.py` checks that metric.
        if not selector.startswith("peerdisco_schedule_problem{"):
            watched.expect(selector)


@pytest.mark.needs_extra("curl")
def test_promtool_accepts_the_metrics_and_the_configuration(watched):
    run("promtool", "check", "metrics", input=watched.read("/metrics"))
    run("promtool", "check", "config", "prometheus.yml", cwd=watched.folder)


@pytest.mark.needs_extra("curl")
@pytest.mark.parametrize("path", ["/metrics", "/api/v1/health", "/api/v1/settings"])
def test_an_open_port_demands_a_token(watched, path):
    assert watched.curl(path, "-o", os.devnull, "-w", "%{http_code}") == "401"
    assert watched.read(path)


@pytest.mark.needs_extra("curl")
def test_a_node_says_what_it_was_started_with(watched):
    listed = json.loads(watched.read("/api/v1/settings"))["settings"]
    found = {one["name"]: (one["value"], one["default"], one["origin"]) for one in listed}
    assert found["log-format"] == ("json", "text", "command line")
    assert found["set.storage.hedge_s"] == (0.07, 0.05, "command line")
    assert found["advertise"] == (f"{HOST}:{watched.nodes[0].peer_port}", None, "default")
    assert not {"join", "join-file", "peer"} & found.keys()


def test_the_log_is_json_and_names_a_node_that_joins(watched):
    text = watched.nodes[0].log.read_text()
    greeting = ("Node ada", "  ")
    lines = [json.loads(line) for line in text.splitlines() if not line.startswith(greeting)]
    assert {line["node"] for line in lines} == {"ada"}
    members = [line["message"].split()[1] for line in lines if line["event"] == "member"]
    assert set(members) == {"name=bob"}


def test_each_alert_fires_when_it_should():
    tests = RULES.with_name("alerts.test.yml")
    assert set(re.findall(r"alert: (\w+)", RULES.read_text())) == set(
        re.findall(r'alertname="(\w+)"', tests.read_text())
    )
    run("promtool", "test", "rules", tests)
