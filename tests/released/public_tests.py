"""Cuts a file of an earlier release's tests down to those that use only public names."""

import ast
import re

import peerdisco

PUBLIC_MODULE = re.compile(
    r"peerdisco(\.(functions|util|joblib|client\.filesystem|disco(\.\w+)*))?"
    r"|peerdisco_sim\.pytest_plugin"
)
PUBLIC_NAMES = {"peerdisco.dataflow.chain_reader", "peerdisco.dataflow.read_records"}
SCAFFOLD = {
    **dict.fromkeys(("DaemonProcess", "HOST", "daemons", "join_token_of"), "peerdisco.demo.nodes"),
    "free_ports": "peerdisco.host.free_ports",
    "Session": "peerdisco.client.transport.session",
    "parse_target": "peerdisco.client.target",
}
"""They only start nodes and connect to them, and are taken from where they are today."""

_MODULE = r"peerdisco(?:_[a-z]+)?(?:\.[a-z_]+)*"
_UNIT_TESTS = r"tests\.peerdisco\.host\.test_\w+|tests\.differential\.spreading"
"""Their helpers are as internal as what they test."""
_CUT_HELPERS = r"tests\.peerdisco\.end_to_end\.test_written_output"
"""Other tests import `as_one_file` from there, which uses an internal name and so is cut."""
_IMPORT_IN_TEXT = re.compile(rf"from ({_MODULE}) import (\w+(?:, \w+)*)|import ({_MODULE})\b")
_PATCHED = re.compile(r"peerdisco(_[a-z]+)?(\.\w+){2,}")


def public_part(source):
    """The source without what needs internal names, on the same lines; and the tests left out."""
    source = source.replace("patience_s=", "retry_timeout_s=")  # of Session, before 0.3.0
    lines, statements = source.split("\n"), []
    internal = set()
    for node in ast.parse(source).body:
        if isinstance(node, ast.ImportFrom) and _is_ours(node.module):
            homes = {alias: _home(node.module, alias.name) for alias in node.names}
            internal |= {alias.asname or alias.name for alias in homes if not homes[alias]}
            kept = [f"from {home} import {ast.unparse(one)}" for one, home in homes.items() if home]
            _replace(lines, node, "; ".join(kept))
        else:
            statements.append(node)
    left_out = []
    while found := [one for one in statements if _uses(one) & internal or _looks_inside(one)]:
        for node in found:
            statements.remove(node)
            _replace(lines, node, "")
            internal |= _defines(node)
            left_out += [name for name in _defines(node) if name.startswith("test_")]
    return "\n".join(lines), left_out


def _is_ours(module):
    return re.fullmatch(f"{_MODULE}|{_UNIT_TESTS}|{_CUT_HELPERS}", module or "") is not None


def _home(module, name):
    """The module to import a name from; None if it is internal."""
    if _is_public(module, name):
        return module
    if name in SCAFFOLD:
        return SCAFFOLD[name]
    return "peerdisco" if name in peerdisco.__all__ and name[0].isupper() else None


def _is_public(module, name=""):
    return bool(PUBLIC_MODULE.fullmatch(module)) or f"{module}.{name}" in PUBLIC_NAMES


def _looks_inside(statement):
    """Whether it imports or patches something internal, also in the text of a program."""
    for node in ast.walk(statement):
        if isinstance(node, ast.Import | ast.ImportFrom):
            text = ast.unparse(node)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            text = node.value
            if _PATCHED.fullmatch(text) and not _is_public(text.rpartition(".")[0]):
                return True
        else:
            continue
        for module, names, whole in _IMPORT_IN_TEXT.findall(text):
            if not all(_is_public(module or whole, name) for name in names.split(", ")):
                return True
    return False


def _uses(statement):
    """Names, and arguments, which may be fixtures."""
    nodes = list(ast.walk(statement))
    names = {node.id for node in nodes if isinstance(node, ast.Name)}
    return names | {node.arg for node in nodes if isinstance(node, ast.arg)}


def _defines(statement):
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    if isinstance(statement, ast.Import):
        return {alias.asname for alias in statement.names if alias.asname}
    names = (node for node in ast.walk(statement) if isinstance(node, ast.Name))
    return {name.id for name in names if isinstance(name.ctx, ast.Store)}


def _replace(lines, node, text):
    first = min(one.lineno for one in (node, *getattr(node, "decorator_list", ())))
    lines[first - 1 : node.end_lineno] = [text] + [""] * (node.end_lineno - first)
