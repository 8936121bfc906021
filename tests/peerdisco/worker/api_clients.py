"""A program that checks the errors of one real client against a server on loopback.

It runs in a process of its own, since some clients need other versions of our test libraries, and
read their settings when they are imported. Its argument is the name of the client.
"""

import asyncio
import importlib
import io
import json
import os
import ssl
import sys
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from peerdisco.dataflow.record_stream import item_results
from peerdisco.worker.calls.classification import Cause, classify
from peerdisco.worker.failure import traceback_of
from peerdisco.worker.items.results import ResultWriter
from peerdisco.worker.stored_errors import attribute

KEY = "dummy-key-4711"
HEADERS = {"Authorization": f"Bearer {KEY}", "X-Unusual": KEY}
CHAT = {"messages": [{"role": "user", "content": "a"}], "max_tokens": 1}
NO_TELEMETRY = {
    "LITELLM_LOCAL_MODEL_COST_MAP": "True",
    "LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS": "True",
    "LITELLM_LOCAL_AUTOROUTER_PRESETS": "True",
    "LITELLM_LOCAL_BLOG_POSTS": "True",
    "LITELLM_LOCAL_POLICY_TEMPLATES": "True",
    "LITELLM_MODE": "PRODUCTION",
    "AWS_EC2_METADATA_DISABLED": "true",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "DO_NOT_TRACK": "1",
    "OTEL_SDK_DISABLED": "true",
}


def ask_openai(library, url, timeout):
    client = library.OpenAI(base_url=url, api_key=KEY, max_retries=0, timeout=timeout)
    client.chat.completions.create(model="m", **CHAT)


def ask_anthropic(library, url, timeout):
    client = library.Anthropic(base_url=url, api_key=KEY, max_retries=0, timeout=timeout)
    client.messages.create(model="m", **CHAT)


def ask_genai(library, url, timeout):
    options = {"base_url": url, "timeout": int(timeout * 1000), "retry_options": {"attempts": 1}}
    client = library.Client(api_key=KEY, vertexai=False, http_options=options)
    client.models.generate_content(model="m", contents="a")


def ask_litellm(library, url, timeout):
    library.telemetry = False
    library.suppress_debug_info = True
    library.completion("anthropic/m", api_base=url, api_key=KEY, timeout=timeout, **CHAT)


def ask_botocore(library, url, timeout):
    from botocore.config import Config

    client = library.get_session().create_client(
        "bedrock-runtime",
        region_name="us-east-1",
        endpoint_url=url,
        aws_access_key_id=KEY,
        aws_secret_access_key=KEY,
        aws_session_token=KEY,
        config=Config(read_timeout=timeout, retries={"total_max_attempts": 1}),
    )
    client.invoke_model(modelId="m", body=b"{}")


def ask_huggingface(library, url, timeout):
    library.InferenceClient(base_url=url, api_key=KEY, timeout=timeout).chat_completion(**CHAT)


def ask_with_get(library, url, timeout):
    library.get(f"{url}/?api_key={KEY}", headers=HEADERS, timeout=timeout).raise_for_status()


def ask_aiohttp(library, url, timeout):
    async def ask():
        async with library.ClientSession(timeout=library.ClientTimeout(timeout)) as session:
            await session.get(f"{url}/?key={KEY}", headers=HEADERS, raise_for_status=True)

    asyncio.run(ask())


def ask_urllib(library, url, timeout):
    library.urlopen(urllib.request.Request(f"{url}/?key={KEY}", headers=HEADERS), timeout=timeout)


CLIENTS = {
    "openai": ask_openai,
    "anthropic": ask_anthropic,
    "google.genai": ask_genai,
    "litellm": ask_litellm,
    "botocore.session": ask_botocore,
    "huggingface_hub": ask_huggingface,
    "httpx": ask_with_get,
    "requests": ask_with_get,
    "aiohttp": ask_aiohttp,
    "urllib.request": ask_urllib,
}
TABLE = {
    Cause.TRANSIENT: ("close", "hang", "refuse", 408, 500, 502, 504),
    Cause.THROTTLED: (429, 503, 529),
    Cause.REJECTED: (400, 404, 409, 413, 422),
    Cause.BAD_KEY: (401,),
    Cause.FORBIDDEN: (403,),
    Cause.QUOTA: (402,),
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, headers, fields = self.server.response
        if status == "hang":
            self.rfile.read(1)  # until the client gives up
        if isinstance(status, str):
            return
        body = json.dumps({"error": {"message": "not now", **fields}}).encode()
        self.send_response(status)
        headers = {"Content-Type": "application/json", "Content-Length": len(body), **headers}
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


def allow_only_loopback(event, arguments):
    if event == "socket.getaddrinfo":
        assert "127.0.0.1" == arguments[0], arguments
    if event == "socket.connect":
        assert "127.0.0.1" == arguments[1][0], arguments


def skip_loading_certificates():
    """Each request creates a client, which would load all root certificates even for plain HTTP."""
    for method in ("load_verify_locations", "set_default_verify_paths"):
        setattr(ssl.SSLContext, method, lambda *_, **__: None)


def check_stored(error):
    file = io.BytesIO()
    writer = ResultWriter(file, 0)
    writer.add_failure(error, traceback_of(error, ()))
    assert KEY not in repr(writer._raised), error
    writer.finish()
    for trusted in (True, False):
        (failure,) = item_results(io.BytesIO(file.getvalue()), trusted=trusted)
        loaded = failure.exception
        assert type(error) is type(loaded), (trusted, error, loaded)
        assert repr(loaded)
        if "Connection" not in type(error).__name__:  # these print the exceptions within them
            assert str(error).replace(KEY, "***") == str(loaded), (trusted, str(error), str(loaded))
        assert bool(str(error)) == bool(str(loaded))
        for path in (["status"], ["status_code"], ["code"], ["response", "status_code"]):
            assert attribute(error, *path) == attribute(loaded, *path), (trusted, path, error)


def check_client(name, server):
    library = importlib.import_module(name)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as closed:
        closed_port = closed.server_port

    def diagnose(status, headers, **fields):
        server.response = status, headers, fields
        port = closed_port if status == "refuse" else server.server_port
        try:
            CLIENTS[name](library, f"http://127.0.0.1:{port}", 0.3 if status == "hang" else 30)
        except Exception as error:
            check_stored(error)
            return classify(error, 0.0)
        raise AssertionError(f"no error for {status}")

    for cause, statuses in TABLE.items():
        for status in statuses:
            found = diagnose(status, {"Retry-After": "7"})
            assert cause is found.cause, (status, found)
            assert KEY not in found.message
            if cause is Cause.THROTTLED:
                assert 7 == found.retry_after_s, (status, found)
    assert diagnose(500, {"x-should-retry": "false"}).forbids_retry
    if name not in ("aiohttp", "urllib.request", "botocore.session"):  # they omit this body
        found = diagnose(429, {}, code="insufficient_quota")
        assert (Cause.QUOTA, "HTTP 429: not now") == (found.cause, found.message), found
        assert 12 == diagnose(429, {}, details=[{"retryDelay": "12s"}]).retry_after_s
        assert Cause.BAD_KEY is diagnose(400, {}, message="API key expired.").cause


if __name__ == "__main__":
    os.environ.update(NO_TELEMETRY)
    skip_loading_certificates()
    sys.addaudithook(allow_only_loopback)
    listening = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=listening.serve_forever, daemon=True).start()
    check_client(sys.argv[1], listening)
