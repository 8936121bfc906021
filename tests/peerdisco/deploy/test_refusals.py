"""What is refused before ssh runs: names, patterns and options, in the command and by REST."""

import pytest
from click.testing import CliRunner

from peerdisco.cli.start import peerdisco
from peerdisco.deploy.ssh import Ssh
from peerdisco.errors import ConfigurationError
from peerdisco.host.processes.deployer import host_deployer
from peerdisco.security.host_names import BadHost, allowed, parse_host, parse_patterns

pytestmark = pytest.mark.ci


@pytest.mark.quick
@pytest.mark.parametrize("text", ["node1", "ada@node1.example:2222", "[fd00::4]", "a.b@10.0.0.1"])
def test_a_parsed_host_prints_as_it_was_typed(text):
    assert str(parse_host(text)) == text


@pytest.mark.quick
@pytest.mark.parametrize(
    "text",
    [
        "",
        "-v",
        "ada@-v",
        "-a@b",
        "a b",
        "a;b",
        "$(a)",
        "a\n",
        "%h",
        "a:0",
        "a:70000",
        "[::/0]",
        "*",
    ],
)
def test_a_host_is_never_an_option_or_a_command(text):
    with pytest.raises(BadHost):
        parse_host(text)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("patterns", "host", "expected"),
    [
        ("ada@node*", "NODE7", "ada@NODE7"),
        ("ada@node*", "node.elsewhere.example", None),
        ("ada@node*", "root@node7", None),
        ("node*", "root@node7", None),
        ("node*", "node7:25", None),
        ("a, ada@*.example:2222", "b.example", "ada@b.example:2222"),
        ("10.0.0.0/24", "10.0.0.9", "10.0.0.9"),
        ("10.0.0.0/24", "10.0.1.9", None),
        ("10.0.0.0/24", "[fd00::1]", None),
        ("10.0.0.*", "10.0.0.example", None),
        ("[fd00::/64]", "[fd00::1]", "[fd00::1]"),
    ],
)
def test_patterns_allow_only_what_they_name(patterns, host, expected):
    found = allowed(parse_host(host), parse_patterns(patterns))
    assert (found and str(found)) == expected


@pytest.mark.quick
@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("-- -v", "cannot begin with a dash"),
        ("a;b", "invalid host"),
        ("a -- --slots none", "--slots"),
        ("a -- --slot 1", "No such option"),
        ("a -- --slots 1 b", "name all hosts before --"),
        ("a -- --join=x", "deploy sets it"),
        ("a -- --secret-file x", "deploy sets it"),
        ("a b -- --name x", "one host at a time"),
        ("a --remove --upgrade", "--remove takes neither"),
        ("a --force", "only for --remove"),
        (f"a --offer {__file__} a/b", "invalid pattern"),
    ],
)
def test_wrong_usage_reaches_no_host(words, message, monkeypatch):
    monkeypatch.setattr(Ssh, "_start", lambda *_: pytest.fail("ssh was run"))
    result = CliRunner().invoke(peerdisco, ["deploy", *words.split()])
    assert result.exit_code == 2
    assert message in result.output


@pytest.mark.quick
@pytest.mark.parametrize(("key", "patterns"), [(__file__, ""), ("", "a"), ("/no/such/key", "a")])
def test_a_node_needs_both_a_deploy_key_and_host_patterns(key, patterns, tmp_path):
    with pytest.raises(ConfigurationError), host_deployer(tmp_path, key, patterns):
        pass


async def test_a_node_without_a_key_says_how_to_give_it_one(web):
    offer = await (await web.get("/api/v1/deployments")).json()
    assert not offer["available"]
    assert "--offer" in offer["setup"]
    assert (await web.post("/api/v1/deployments", json={"host": "node1"})).status == 409
    assert (await web.get("/api/v1/deployments/other")).status == 404
