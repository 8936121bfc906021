"""Disco's own clients against real nodes: the same bytes that they send, with and without libcurl.

`OldClient` sends what the Python client of Disco 0.5 does: through pycurl where that is installed,
else through the HTTP client of Python 2. It resolves `disco://HOST/...` with the port of its node,
excludes nodes that failed when it retries, and reads a blob in ranges, the first of which also
returns the size.
"""

import base64
import io
import json
import socket
from collections.abc import Callable
from http.client import HTTPResponse
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from peerdisco import DDFS, BadInput, Job, result_iterator
from peerdisco.client import Cluster
from peerdisco.demo.nodes import DaemonProcess

Connect = Callable[[DaemonProcess], Cluster]
RANGE_BYTES = 10 << 20
"""Disco reads blobs in ranges of so many bytes."""


class OldError(Exception):
    """Disco's CommError: `code` and the text of the response."""

    def __init__(self, code, text):
        super().__init__(code, text)
        self.code = code
        self.text = text


class OldClient:
    """Disco's client of one master.

    Args:
        node: Plays the master.
        curl: Whether pycurl is installed there.
    """

    def __init__(self, node, *, curl):
        self.port = node.http_port
        self.curl = curl

    def send(self, method, url, body=None, **headers):
        """Headers and body of a successful response."""
        parts = urlsplit(url)
        port = self.port if parts.scheme in ("", "disco") else parts.port
        path = parts.path + (f"?{parts.query}" if parts.query else "")
        made = self._through_curl if self.curl else self._through_httplib
        request = made(method, path, f"127.0.0.1:{port}", body, headers)
        with socket.create_connection(("127.0.0.1", port or 0), timeout=20) as connection:
            connection.sendall(request)
            response = HTTPResponse(connection, method=method)
            response.begin()
            data = response.read()
            response.close()
        if response.status // 100 != 2:
            raise OldError(response.status, data.decode())
        return {name.lower(): value for name, value in response.getheaders()}, data

    def ask(self, method, url, value=None, token=None):
        """The JSON of a response; a value is sent as JSON."""
        headers = {}
        if token is not None:
            basic = base64.b64encode(f"token:{token}".encode()).decode()
            headers["Authorization"] = f"Basic {basic}"
        body = None if value is None else json.dumps(value).encode()
        return json.loads(self.send(method, url, body, **headers)[1])

    def push(self, name, data, replicas, exclude=()):
        """Store a blob; the URLs of its replicas."""
        query = f"exclude={'%2C'.join(exclude)}&" if exclude else ""
        places = self.ask("GET", f"/ddfs/new_blob/{name}?{query}replicas={replicas}")
        try:
            return [json.loads(self.send("PUT", place, data)[1]) for place in places]
        except OldError:
            return self.push(name, data, replicas, (*exclude, str(urlsplit(places[0]).hostname)))

    def pull(self, url):
        """A blob, read like Disco's `open_remote` does."""
        data, size = b"", None
        while size is None or len(data) < size:
            end = len(data) + RANGE_BYTES if size is None else min(size, len(data) + RANGE_BYTES)
            headers, part = self.send("GET", url, Range=f"bytes={len(data)}-{end - 1}")
            data += part
            if "content-range" in headers:
                size = int(headers["content-range"].split("/")[1])
            else:
                size = int(headers.get("content-length", 0))
        return data

    def _through_curl(self, method, path, host, body, headers):
        lines = [f"{method} {path} HTTP/1.1", f"Host: {host}"]
        lines += ["User-Agent: PycURL/7.19.5 libcurl/7.35.0", "Accept: */*"]
        lines += [f"{name}:{value}" for name, value in headers.items()]
        if method == "PUT" and not body:  # a size of 0 counts as unknown
            lines.append("Transfer-Encoding: chunked")
            body = b"0\r\n\r\n"
        elif body is not None:
            lines.append(f"Content-Length: {len(body)}")
        if method == "POST":
            lines.append("Content-Type: application/x-www-form-urlencoded")
        return "\r\n".join([*lines, "", ""]).encode() + (body or b"")

    def _through_httplib(self, method, path, host, body, headers):
        lines = [f"{method} {path} HTTP/1.1", f"Host: {host}", "Accept-Encoding: identity"]
        if body is not None:
            lines.append(f"Content-Length: {len(body)}")
        lines += [f"{name}: {value}" for name, value in headers.items()]
        return "\r\n".join([*lines, "", ""]).encode() + (body or b"")


@pytest.fixture(params=["pycurl", "httplib"])
def old(request, three):
    """A client of the first of three nodes."""
    return OldClient(three[0], curl=request.param == "pycurl")


@pytest.fixture
def tag(old):
    """The path of a tag that only this test uses."""
    return f"/ddfs/tag/old:{'curl' if old.curl else 'plain'}"


def refusal(old, *request):
    with pytest.raises(OldError) as refused:
        old.ask(*request)
    return refused.value.code, refused.value.text


def test_blobs_are_pushed_and_pulled_in_ranges(old, three):
    for data in (b"", b"one\n", bytes(range(256)) * 40_000 + b"and a second range"):
        [url] = old.push("sizes", data, replicas=3)
        assert url.startswith("disco://127.0.0.1/ddfs/vol0/blob/")
        assert url.rpartition("/")[2].startswith("sizes$")
        assert old.pull(url) == data
        assert OldClient(three[2], curl=old.curl).pull(url) == data
        headers, nothing = old.send("HEAD", url)
        assert (int(headers["content-length"]), nothing) == (len(data), b"")


@pytest.mark.ci
def test_excluding_all_nodes_is_an_error(old):
    """Otherwise Disco's client would ask for a node for ever."""
    place = "/ddfs/new_blob/x?exclude=127.0.0.1%2Clocalhost&replicas=1"
    assert refusal(old, "GET", place) == (403, "Not enough nodes for replicas.")
    assert refusal(old, "GET", "/ddfs/new_blob/x?replicas=4")[0] == 403


def test_tags_are_appended_to_replaced_listed_and_deleted(old, tag):
    one, again, two = (old.push(name, name.encode(), replicas=2) for name in ("one", "one", "two"))
    [written] = old.ask("POST", f"{tag}?delayed=&update=", [one])
    assert old.ask("GET", written)["urls"] == [one]
    old.ask("POST", f"{tag}?delayed=&update=", [two, ["raw://x"]])
    before = old.ask("GET", tag)
    assert before["urls"] == [two, ["raw://x"], one]
    assert (before["version"], before["user-data"]) == (1, {})
    # Nothing is no news, and neither is a second upload of a name: not even the tag's id changes.
    old.ask("POST", f"{tag}?delayed=&update=", [])
    old.ask("POST", f"{tag}?delayed=&update=1", [again, two])
    assert old.ask("GET", tag) == before
    old.ask("POST", f"{tag}?delayed=1&update=", [["tag://other"]])
    old.ask("POST", f"{tag}?delayed=1&update=1", [["tag://other"], ["tag://a"], ["tag://b"]])
    urls = old.ask("GET", f"{tag}/ddfs:urls")
    assert urls == [["tag://b"], ["tag://a"], ["tag://other"], *before["urls"]]
    old.ask("PUT", tag, [two])
    assert old.ask("GET", tag)["urls"] == [two]
    name = tag.rpartition("/")[2]
    assert name in old.ask("GET", "/ddfs/tags/")
    assert old.ask("GET", f"/ddfs/tags/{name}") == [name]
    assert old.ask("GET", f"/ddfs/tags/{name.replace(':', '/')}") == [name]
    assert old.ask("DELETE", tag) == "deleted"
    assert old.ask("DELETE", tag) == "deleted"
    assert refusal(old, "GET", tag) == (404, "Tag not found.")
    assert refusal(old, "POST", tag, [["blob:b3-" + "0" * 64]])[0] == 404
    assert name not in old.ask("GET", "/ddfs/tags/old")


def test_attributes_and_tokens_are_kept(old, tag):
    denied = (401, "Incorrect or missing token.")
    old.ask("POST", f"{tag}?delayed=&update=", [], "s3cret")
    old.ask("PUT", f"{tag}/colour", "r\u00f6tlich", "s3cret")
    assert old.ask("GET", f"{tag}/colour", None, "s3cret") == "r\u00f6tlich"
    assert old.ask("GET", tag, None, "s3cret")["user-data"] == {"colour": "r\u00f6tlich"}
    assert old.ask("DELETE", f"{tag}/colour", None, "s3cret") == "deleted"
    missing = refusal(old, "GET", f"{tag}/colour", None, "s3cret")
    assert missing == (404, "Tag attribute not found.")
    for method, body in (("GET", None), ("POST", []), ("PUT", []), ("DELETE", None)):
        for token in (None, "", "wrong"):
            assert refusal(old, method, tag, body, token) == denied
    # Who may write may read; a tag that has a read token only may be written by anybody.
    old.ask("PUT", f"{tag}/ddfs:read-token", "reader", "s3cret")
    assert old.ask("GET", tag, None, "reader")["urls"] == []
    assert old.ask("GET", tag, None, "s3cret")["urls"] == []
    old.ask("DELETE", f"{tag}/ddfs:write-token", None, "s3cret")
    old.ask("POST", f"{tag}?delayed=&update=", [["raw://7"]])
    assert refusal(old, "GET", tag) == denied
    assert old.ask("DELETE", tag) == "deleted"
    old.ask("POST", f"{tag}?delayed=&update=", [])
    assert old.ask("GET", tag)["user-data"] == {}
    old.ask("DELETE", tag)


def test_disco_programs_and_ddfs_see_each_others_blobs_by_name(old, tag, three, connect_to):
    ddfs, name = DDFS(connect_to(three[1])), tag.rpartition("/")[2] + ":both"
    old.ask("POST", f"{tag}:both?delayed=&update=", [old.push("key", b"old", replicas=2)])
    ddfs.push(name, [(io.BytesIO(b"new"), "key"), (io.BytesIO(b"2"), "other")])
    assert [fd.read() for fd in ddfs.pull(name, lambda key: key == "key")] == [b"new", b"old"]
    urls = [replicas[0] for replicas in old.ask("GET", f"{tag}:both")["urls"]]
    assert [DDFS.blob_name(url) for url in urls] == ["key", "other", "key"]
    assert [old.pull(url) for url in urls] == [b"new", b"2", b"old"]
    with pytest.raises(BadInput, match="does not begin with its contents"):
        ddfs.push(name, [(io.BytesIO(b"3"), "third"), (io.BytesIO(b"?"), "key")], update=True)
    ddfs.push(name, [(io.BytesIO(b"3"), "third"), (io.BytesIO(b"2"), "other")], update=True)
    assert len(old.ask("GET", f"{tag}:both")["urls"]) == 4
    kept = ddfs.save(f"{name}-job", [Path(__file__)])
    assert ddfs.save(f"{name}-job", [Path(__file__)], 600) == kept
    assert len(old.ask("GET", f"/ddfs/tag/{kept}/ddfs:urls")) == 1


def numbers(line, params):
    del params
    yield "sum", int(line)


def add(pairs, params):
    del params
    yield "sum", sum(number for _, number in pairs)


def test_blobs_pushed_by_disco_programs_are_inputs_of_jobs(old, tag, three, connect_to):
    blobs = [old.push(f"part-{part}", f"{part}\n5\n".encode(), replicas=2) for part in range(3)]
    old.ask("POST", f"{tag}:job?delayed=&update=", blobs)
    cluster = connect_to(three[1])
    name = tag.rpartition("/")[2]
    job = Job("old", cluster).run(input=[f"tag://{name}:job"], map=numbers, reduce=add)
    assert list(result_iterator(job.wait(), peer=cluster)) == [("sum", 18)]
