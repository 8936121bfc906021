"""Programs that read Iceberg tables and the Hugging Face Hub, whose servers run on loopback."""

import json
import re
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("pyiceberg")

import pyarrow as pa
from pyarrow import parquet

from tests import minio
from tests.iceberg import delete_positions, open_catalog

pytestmark = pytest.mark.slow

RECIPES = Path(__file__).parents[2] / "docs/other-sources.md"
IDS = pa.table({"id": [1, 2, 3], "shop": ["a/b c", "a/b c", "north"]})
READ_AND_APPEND = """
import sys, peerdisco, pyarrow as pa
from pyiceberg.catalog import load_catalog

table = load_catalog("lake", uri=sys.argv[1]).load_table("shop.ids")
scan = table.scan("shop in ('north', 'south', 'east', 'a/b c')")
assert peerdisco.read(scan).filter("id > 1").count() == 2
table.append(pa.table({"id": [4], "shop": ["north"]}))
"""
READ_FROM_STORE = """
import json, os, sys, peerdisco
from pyiceberg.table import StaticTable

table = StaticTable.from_metadata(sys.argv[1], json.loads(sys.argv[2]))
rows = peerdisco.read(table).sort("id").collect(single_task=False)
(job,) = rows.jobs
assert os.environ["AWS_SECRET_ACCESS_KEY"].encode() not in job.cluster.job_pack(job.name)
print(list(rows))
"""


def run_alone(folder, variables, *arguments):
    """Run a program on its embedded node, without the developer's proxy or credentials."""
    command = [sys.executable, "-c", *arguments]
    return subprocess.check_output(
        command, cwd=folder, env={"HOME": folder, **variables}, text=True
    )


def test_a_restarted_run_reads_the_same_snapshot(run, tmp_path, tmp_path_factory):
    lake = tmp_path_factory.mktemp("lake")
    (tmp_path / "load.py").write_text(READ_AND_APPEND)
    with open_catalog(lake, lake.as_uri()) as catalog:
        table = catalog.create_table("shop.ids", IDS.schema)
        table.append(IDS)
        run("-m", "peerdisco", "run", "--check-restart", "load.py", catalog.properties["uri"])
        assert 5 == table.refresh().scan().count()


def test_a_table_in_an_object_store_is_read_with_the_keys_of_the_node(tmp_path, monkeypatch):
    pytest.importorskip("s3fs", reason="needs s3fs")
    if not minio.PROGRAMS.is_dir():
        pytest.skip("needs MinIO, which `make test-all` installs with micromamba")
    with minio.minio(tmp_path) as endpoint:
        variables = minio.variables(endpoint, minio.TEAM)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        access = {
            "s3.endpoint": endpoint,
            "s3.region": "us-east-1",
            "s3.resolve-region": "false",
            "s3.access-key-id": minio.ADMIN,
            "s3.secret-access-key": minio.SECRET,
        }
        with open_catalog(tmp_path, f"s3a://{minio.BUCKET}/{minio.PREFIX}", **access) as catalog:
            table = catalog.create_table("shop.ids", IDS.schema, properties=access)
            table.update_spec().add_identity("shop").commit()
            table.append(IDS)
            delete_positions(table, [0])
            expected = table.scan().to_arrow().sort_by("id").to_pylist()
        arguments = table.metadata_location, json.dumps(access)
        assert f"{expected}\n" == run_alone(tmp_path, variables, READ_FROM_STORE, *arguments)


class Hub(BaseHTTPRequestHandler):
    """Serves a dataset repository with one folder, which contains two equal files."""

    def list_entries(self):
        files = [{"type": "file", "path": f"data/{number}.parquet"} for number in range(2)]
        facts = {"oid": "0" * 40, "size": len(self.server.content)}
        return [entry | facts for entry in [{"type": "directory", "path": "data"}, *files]]

    def do_GET(self):
        path = unquote(urlsplit(self.path).path)
        if "/resolve/v1.0/" in path:
            first, last = map(int, re.findall(r"\d+", self.headers["Range"]))
            self.respond(self.server.content[first : last + 1], 206)
        elif "/tree/v1.0" in path:
            folder, *files = self.list_entries()
            self.respond(json.dumps(files if path.endswith("/data") else [folder]).encode())
        else:
            self.respond(b'{"id": "team/reviews"}')

    def do_POST(self):
        asked = unquote(self.rfile.read(int(self.headers["Content-Length"])).decode())
        names = re.findall(r"data[\w/.]*", asked)
        entries = [entry for entry in self.list_entries() if entry["path"] in names]
        self.respond(json.dumps(entries).encode())

    def respond(self, body, status=200):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def test_the_recipe_for_the_hub_copies_a_dataset(tmp_path):
    clients = Path(sys.prefix, "api-clients")
    if not (clients / "huggingface_hub").is_dir():
        pytest.skip("needs huggingface_hub, which `make test-all` installs")
    (recipe,) = re.findall(r"```python\n(.*?)```", RECIPES.read_text(), re.DOTALL)
    parquet.write_table(IDS, tmp_path / "served")
    with ThreadingHTTPServer(("127.0.0.1", 0), Hub) as server:
        server.content = (tmp_path / "served").read_bytes()
        threading.Thread(target=server.serve_forever).start()
        variables = {
            "PYTHONPATH": clients,
            "HF_ENDPOINT": f"http://127.0.0.1:{server.server_port}",
            **{f"HF_HUB_DISABLE_{name}": "1" for name in ("TELEMETRY", "UPDATE_CHECK", "XET")},
        }
        try:
            program = f"{recipe}print(sorted(read('tag://reviews').collect()['id']))"
            assert "[1, 1, 2, 2, 3, 3]\n" == run_alone(tmp_path, variables, program)
        finally:
            server.shutdown()
