"""Downloads exported results from a node over HTTP."""

import csv
import io
import json
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest


class Web:
    """GET requests to a node."""

    def __init__(self, node):
        self.node = node

    def get(self, path, status=200, **headers):
        request = Request(f"http://{self.node.http}/api/v1/{path}", headers=headers)
        try:
            response = urlopen(request, timeout=60)
        except HTTPError as error:
            response = error
        with response:
            self.headers, body = response.headers, response.read()
        assert response.status == status, body
        return body

    def json(self, path, status=200, **headers):
        return json.loads(self.get(path, status, **headers))

    def csv(self, path):
        body = self.get(path)
        assert body.startswith(b"\xef\xbb\xbf")
        return list(csv.reader(io.StringIO(body.decode("utf-8-sig"), newline="")))

    def lines(self, path):
        return list(map(json.loads, self.get(f"{path}?format=jsonl").splitlines()))

    def parquet(self, path):
        parquet = pytest.importorskip("pyarrow.parquet")
        return parquet.read_table(io.BytesIO(self.get(f"{path}?format=parquet"))).to_pylist()

    def files(self, tag):
        found = self.json(f"tags/{tag}/files")["files"]
        return {one["name"]: f"tags/{tag}/files/{one['id']}" for one in found}

    @property
    def saved_as(self):
        return self.headers.get_filename()
