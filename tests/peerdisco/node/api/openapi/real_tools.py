"""`make test-openapi`: other projects' tools check the description against a real daemon.

These tests need root and their own tools, so no other target collects this file.
"""

import json
import os
import subprocess
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import psutil
import pytest

import peerdisco
from peerdisco.demo.nodes import daemons
from tests.peerdisco.node.api.openapi.tour import Tour, index_operations

pytestmark = pytest.mark.timeout(1800)

NEVER_GENERATED = ("submit_job", "add_items", "set_webhook", "start_deployment")
"""Generated bodies of these operations would contain code to run, or hosts to contact."""
CHECKS = "status_code_conformance,content_type_conformance,response_schema_conformance"
EXAMPLES_MAX = 10
SCHEMATHESIS = """
[checks.not_a_server_error]
expected-statuses = ["2xx", "3xx", "4xx", "503"]

[parameters]
"query.wait_s" = 0
"""
GENERATOR = """
content_type_overrides:
  application/x-pem-file: application/octet-stream
  application/zip: application/octet-stream
  image/*: application/octet-stream
"""
PROGRAM = """
import importlib, io, pkgutil, sys
import generated
from generated.api.files import download_file, download_results, upload_file
from generated.api.jobs import get_job, purge_job, submit_job
from generated.models import CommandJob, DownloadResultsFormat
from generated.types import File

for module in pkgutil.walk_packages(generated.__path__, "generated."):
    importlib.import_module(module.name)
client = generated.AuthenticatedClient(sys.argv[1], token=sys.argv[2], follow_redirects=True)

for tag, data in ("bytes", bytes(range(256))), ("words", b"to be or not to be\\n"):
    upload_file.sync(tag, client=client, name="in/a b+c%", body=File(io.BytesIO(data)))
    assert data == download_file.sync(tag, "in/a b+c%", client=client).payload.read()

body = CommandJob(input_=["words"], map_="grep -o '[a-z]*'", reduce="uniq -c")
job = get_job.sync(submit_job.sync(client=client, body=body).name, client=client)
while job.outcome == "active":
    job = get_job.sync(job.name, client=client, since=job.version, wait_s=30)
result = download_results.sync(job.name, client=client, format_=DownloadResultsFormat.TEXT)
print(result.payload.read().decode())
assert 204 == purge_job.sync_detailed(job.name, client=client).status_code
print(get_job.sync(job.name, client=client).title)
"""


@pytest.fixture
def node(tmp_path):
    """A daemon without a network. Its description is in the file `openapi.json`."""
    interfaces = [name for name, state in psutil.net_if_stats().items() if state.isup]
    assert ["lo"] == interfaces, "these tests need a network namespace: run `make test-openapi`"
    with daemons(tmp_path, 1, ("--slots", "2")) as (daemon,):
        url = f"http://{daemon.http}/api/v1/openapi.json"
        with build_opener(ProxyHandler({})).open(url) as response:
            (tmp_path / "openapi.json").write_bytes(response.read())
        yield daemon


def run_tool(folder, *command):
    tools = Path(os.environ["OPENAPI_TOOLS"], "bin")
    variables = {"PATH": f"{tools}:{os.defpath}", "HOME": folder, "SCHEMATHESIS_TELEMETRY": "false"}
    done = subprocess.run(
        command, cwd=folder, env=variables, capture_output=True, text=True, check=False
    )
    print(done.stdout)
    assert 0 == done.returncode, done.stderr
    return done.stdout


def test_the_description_is_valid(node, tmp_path):
    run_tool(tmp_path, "openapi-spec-validator", "openapi.json")


def test_a_generated_client_submits_a_shell_job_and_reads_its_result(node, tmp_path):
    (tmp_path / "generator.yaml").write_text(GENERATOR)
    options = ["--path=openapi.json", "--config=generator.yaml", "--fail-on-warning", "--meta=none"]
    run_tool(tmp_path, "openapi-python-client", "generate", "--output-path=generated", *options)
    token = peerdisco.connect(node.http).tokens.create(name="generated").client
    printed = run_tool(tmp_path, "python", "-c", PROGRAM, f"http://{node.http}", token)
    assert "2 be 1 not 1 or 2 to Not found" == " ".join(printed.split())


@pytest.mark.parametrize("names", ["existing", "generated"])
def test_the_responses_to_generated_requests_match_the_description(node, tmp_path, names):
    document = json.loads((tmp_path / "openapi.json").read_text())
    operations = index_operations(document)
    assert set(NEVER_GENERATED) < set(operations)
    settings = SCHEMATHESIS
    excluded = set(NEVER_GENERATED)
    if names == "existing":
        call = Tour(node.http, document, lambda *_: None)
        call.names.update(node=node.name, tag="words", file="a.txt")
        call("upload_file", b"a\n", name="a.txt")
        call.names["blob"] = call("upload_blob", b"a\n")["id"]
        call.names["job"] = call("submit_job", {"input": ["raw://a"], "map": "cat"})["name"]
        assert "ready" == call("get_job", since=1 << 40, wait_s=30)["state"]
        settings += "".join(f'"path.{key}" = "{value}"\n' for key, value in call.names.items())
        excluded |= {name for name, (_, path, _) in operations.items() if "{" not in path}
        excluded |= {"purge_job", "delete_tag", "replace_tag", "set_tag_token", "set_slots"}
    (tmp_path / "schemathesis.toml").write_text(settings)
    options = [f"--exclude-operation-id={name}" for name in sorted(excluded)]
    options += [f"--checks=not_a_server_error,{CHECKS}", f"--max-examples={EXAMPLES_MAX}"]
    options += [f"--url=http://{node.http}", "--phases=coverage,fuzzing", "--no-shrink"]
    printed = run_tool(tmp_path, "schemathesis", "run", "openapi.json", *options)
    assert f"Tested: {len(operations) - len(excluded)}\n" in printed
    assert "request_failed" not in node.log.read_text()
