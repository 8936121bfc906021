"""The parts of calls with limits that need no node: options, refusals, keys and hashes of code."""

import asyncio
import datetime as dt
import decimal
import subprocess
import sys
import time
import urllib.request
from email.utils import formatdate

import aiohttp
import pytest

from peerdisco import BadJob
from peerdisco.client.call_limits import limits_of
from peerdisco.client.items.item_job import check_item_options
from peerdisco.worker.calls.classification import Cause, classify
from peerdisco.worker.calls.keys import identify
from tests.provider import provider


@pytest.mark.quick
@pytest.mark.parametrize(
    ("rate", "per_s"),
    [
        ("500/min", 500 / 60),
        ("2.5/s", 2.5),
        (" 10 per Second ", 10),
        ("90/15min", 0.1),
        ("7200/hours", 2),
        ("86_400/day", 1),
    ],
)
def test_a_rate_is_read_as_people_write_it(rate, per_s):
    assert pytest.approx(per_s) == limits_of(str, {"rate": rate}).rate


@pytest.mark.quick
@pytest.mark.parametrize(
    "options",
    [
        *({"rate": one} for one in (10, "10", "0/s", "1/0s", "-1/s", "1/ms", "1,000/s", "1/week")),
        *({name: one} for name in ("concurrency", "max_calls") for one in (0, 1.5, "3", True)),
        *({"remember": one} for one in ("", True, "../a", "my labels")),
        {"accept_remembered": True},
    ],
)
def test_a_bad_limit_is_refused_by_its_name(options):
    with pytest.raises(BadJob, match=f"^{min(options)} "):
        limits_of(str, options)


@pytest.mark.quick
def test_call_limits_apply_only_with_limit_options_or_an_async_function():
    assert limits_of(str, {"rate": None, "accept_remembered": False}) is None
    assert 100 == limits_of(asyncio.sleep, {}).concurrency
    with pytest.raises(TypeError, match=r"only for peerdisco\.map and datasets"):
        check_item_options({"rate": "1/s"})


async def with_aiohttp(url):
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.get(f"{url}/a?s=0")


def key_of(arguments):
    return identify(arguments).key


def with_openai(url):
    with pytest.importorskip("openai").OpenAI(base_url=url, api_key="k", max_retries=0) as client:
        client.chat.completions.create(model="m", messages=[{"role": "user", "content": "a"}])


CLIENTS = {
    "aiohttp": lambda url: asyncio.run(with_aiohttp(url)),
    "httpx": lambda url: pytest.importorskip("httpx").get(f"{url}/a?s=0").raise_for_status(),
    "requests": lambda url: pytest.importorskip("requests").get(f"{url}/a?s=0").raise_for_status(),
    "openai": with_openai,
    "urllib": lambda url: urllib.request.urlopen(f"{url}/a?s=0"),
}


def pause_asked(error, wall_time):
    diagnosis = classify(error, wall_time)
    return diagnosis.retry_after_s if diagnosis.cause is Cause.THROTTLED else None


@pytest.mark.quick("aiohttp")
@pytest.mark.parametrize("client", CLIENTS)
def test_the_refusals_of_real_clients_are_recognised(client):
    in_a_minute = formatdate(time.time() + 60, usegmt=True)
    cases = [
        (429, {"Retry-After": "7"}, 7),
        (503, {"retry-after": in_a_minute}, pytest.approx(60, abs=20)),
        (429, {"Retry-After": "7", "Retry-After-Ms": "250"}, 0.25),
        *((429, {"Retry-After": odd}, 0) for odd in ("soon", "-1", "inf")),
        (503, {}, 0),
        (500, {"Retry-After": "7"}, None),
    ]
    with provider() as server:
        for status, headers, expected in cases:
            server.refuse = lambda _, response=(status, headers): response
            with pytest.raises(Exception, match=str(status)) as raised:
                CLIENTS[client](server.url)
            wrapped = RuntimeError()
            wrapped.__cause__ = ExceptionGroup("", [raised.value])
            assert expected == pause_asked(raised.value, 0.0) == pause_asked(wrapped, 0.0)
            getattr(raised.value, "close", str)()


@pytest.mark.quick
def test_keys_stay_the_same_in_every_release():
    """Else an upgrade would pay for everything again."""
    plain = ("a", 1, 2.5, None, {"b": [b"c", (True,)]})
    others = (dt.date(2026, 1, 2), decimal.Decimal("1.50"), {"x", "y"})
    expected = ["357396104467ad0c5bb609f1588f93af", "c2104141a6723616ad1dfa1c0a7367ae"]
    assert expected == [key_of(one).hex() for one in (plain, others)]


@pytest.mark.quick
def test_keys_of_paths_and_instances_are_the_same_on_every_python():
    program = """
import dataclasses, pathlib
from peerdisco.worker.calls.keys import identify
@dataclasses.dataclass
class Question:
    text: str
for argument in (pathlib.PurePosixPath("a") / "b/c", Question("a")):
    print(identify((argument,)).key.hex())
"""
    printed = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert printed.split() == [
        "7f7b1c162c9ba13c616f8ce9ad502d91",
        "beb58c3ed67829359adccf1ae1a47587",
    ]


@pytest.mark.quick
def test_keys_distinguish_same_named_classes_and_ignore_identity_of_equal_values():
    def question(text):
        class Question:
            def prompt(self):
                return text

        return Question()

    def cycle(text):
        nodes = [dt.date(2026, 1, 2), text]
        nodes.append(nodes)
        return nodes

    day = dt.date(2026, 1, 2)
    for make in (question, cycle):
        assert key_of((make("a"),)) == key_of((make("a"),)) != key_of((make("b"),))
    assert key_of((day, [day])) == key_of((day, [dt.date(2026, 1, 2)]))


@pytest.mark.quick
def test_arrays_and_functions_count_by_their_content():
    np = pytest.importorskip("numpy")
    zeros = np.zeros(4, "i4")
    different = [zeros, zeros.view("f4"), zeros.reshape(2, 2), bytes(16), lambda: 1, lambda: 2]
    assert len(different) == len({key_of((one,)) for one in different})
    assert key_of((zeros,)) == key_of((zeros.copy(),))


def test_the_hash_of_code_stays_the_same_in_every_release():
    program = """
import peerdisco
from peerdisco import increment_counter
from peerdisco.program.fingerprint import LastingFingerprint
PROMPT = "Label: {}"
class Ask:
    async def __call__(self, text):
        increment_counter("a"), peerdisco.Task
        return PROMPT.format(text)
print(LastingFingerprint((peerdisco.per_process(Ask), None)).digest[:16].hex())
"""
    expected = {14: "9950ac4f64bc939ad3fcdad3b51b85f6", 15: "631438ba92297ad8e337882cecd0063b"}
    printed = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert expected[sys.version_info.minor] == printed.strip()
