"""Folders of wheels that stand for an index: tiny ones, and those of what workers need."""

import base64
import hashlib
import importlib.metadata
import importlib.util
import os
import re
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

import pytest

from peerdisco.jobpack import PYTHON
from peerdisco.messages import Environment

WORKERS_NEED = ("blake3", "cbor2", "cloudpickle", "lz4", "msgspec", "zstandard")
KEPT = Path(tempfile.gettempdir(), f"peerdisco-test-wheels-{os.getuid()}")
"""Wheels of what workers need are made or fetched once, for all runs."""


class Wheels:
    """A folder of wheels, at first with what the workers of this Python need.

    Attributes:
        variables: With them uv knows this folder, and no index.
    """

    def __init__(self, root):
        if importlib.util.find_spec("uv") is None:
            pytest.skip("needs uv")
        self.folder = root / "wheels"
        self.folder.mkdir()
        (root / "uv.toml").write_text(f'no-index = true\nfind-links = ["{self.folder}"]\n')
        self.variables = {
            "UV_CONFIG_FILE": str(root / "uv.toml"),
            "UV_PYTHON_DOWNLOADS": "never",
            "XDG_CACHE_HOME": str(root / "cache"),
        }
        self.add_python(PYTHON)

    def add(self, name, version, source="", **more):
        """Build a wheel here; see `build_wheel`."""
        return build_wheel(self.folder, name, version, source, **more)

    def add_installed(self, name):
        """Add a distribution of this Python, and what it requires."""
        _repack(self.folder, [name])

    def add_python(self, minor):
        """Add what the workers of a Python need; its interpreter. Skips the test without one."""
        interpreter = find_python(minor)
        for wheel in _of_workers(minor).iterdir():
            if not (self.folder / wheel.name).exists():
                (self.folder / wheel.name).symlink_to(wheel)
        return interpreter

    def environment(self, *pins, python=PYTHON):
        """The environment with these `name==version` and what workers need, without resolving."""
        files = [self.folder / file.name for file in _of_workers(python).iterdir()]
        for pin in pins:
            files += self.folder.glob(pin.replace("-", "_").replace("==", "-") + "-*.whl")
        lines = []
        for file in files:
            name, version = file.name.split("-")[:2]
            digest = hashlib.sha256(file.read_bytes()).hexdigest()
            lines.append(f"{name.replace('_', '-').lower()}=={version} --hash=sha256:{digest}\n")
        return Environment(python, "".join(sorted(lines)))


def build_wheel(folder, name, version, source="", *, requires=(), tag="py3-none-any", files=None):
    """Write a wheel with one module, which has `__version__` and then `source`; its path."""
    module = name.replace("-", "_")
    info = f"{module}-{version}.dist-info"
    metadata = [f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"]
    metadata += [f"Requires-Dist: {one}\n" for one in requires]
    contents = {
        f"{module}/__init__.py": f"__version__ = {version!r}\n{source}".encode(),
        **(files or {}),
        f"{info}/METADATA": "".join(metadata).encode(),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n".encode(),
    }
    return _write(Path(folder, f"{module}-{version}-{tag}.whl"), contents, info)


def write_project(folder, name, source, requires=()):
    """Write a project of version 1.0 with one module, which uv builds by itself; its folder."""
    (package := folder / "src" / name).mkdir(parents=True, exist_ok=True)
    (package / "__init__.py").write_text(source)
    (folder / "pyproject.toml").write_text(
        f'[project]\nname = "{name}"\nversion = "1.0"\ndependencies = {list(requires)}\n'
        f'requires-python = ">={PYTHON}"\n'
        '[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n'
    )
    return folder


def find_python(minor):
    """The interpreter of a minor version. Skips the test if there is none."""
    if minor == PYTHON:
        return sys.executable
    root = Path(__file__).parents[1]
    found = subprocess.run([root / ".ci/find-python", "--all"], capture_output=True, text=True)
    for name in found.stdout.split():
        code = "import sys; print('%d.%d' % sys.version_info[:2], sys.executable)"
        version, path = subprocess.check_output([name, "-c", code], text=True).split(maxsplit=1)
        if version == minor:
            return path.strip()
    return pytest.skip(f"needs Python {minor}")


def _of_workers(minor):
    versions = {}
    for name in WORKERS_NEED:
        if importlib.util.find_spec(name) is not None:
            versions[name] = importlib.metadata.version(name)
    kept = KEPT / "-".join([minor, *versions.values()])
    if not kept.is_dir():
        KEPT.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=KEPT) as scratch:
            (made := Path(scratch, "wheels")).mkdir()
            if minor == PYTHON:
                _repack(made, versions)
            else:
                _fetch(made, versions, minor)
            if not kept.is_dir():  # another process may have been faster
                made.rename(kept)
    return kept


def _repack(folder, names):
    """Make wheels of installed distributions and of those that they require."""
    from packaging.requirements import Requirement

    for name in names:
        installed = importlib.metadata.distribution(name)
        contents = {
            str(file): file.read_binary()
            for file in installed.files
            if not re.search(r"^\.\.|\.pyc$|dist-info/(RECORD|INSTALLER|REQUESTED)$", str(file))
        }
        info = next(one for one in contents if one.endswith(".dist-info/WHEEL")).split("/")[0]
        tags = [one.split("-") for one in re.findall(r"Tag: (.+)", installed.read_text("WHEEL"))]
        tag = "-".join(".".join(sorted(set(part))) for part in zip(*tags, strict=True))
        _write(folder / f"{info.removesuffix('.dist-info')}-{tag}.whl", contents, info)
        required = map(Requirement, installed.requires or ())
        _repack(folder, [r.name for r in required if not r.marker or r.marker.evaluate()])


def _fetch(folder, versions, minor):
    pins = [f"{name}=={version}" for name, version in versions.items() if name != "lz4"]
    pins.append(f"lz4=={versions.get('lz4', '4.*')}; python_version < '3.15'")
    pip = [find_python(minor), "-m", "pip", "download", "-q"]
    done = subprocess.run(
        [*pip, "--only-binary", ":all:", "-d", folder, *pins], capture_output=True
    )
    if done.returncode:
        pytest.skip(f"this machine cannot fetch what the workers of Python {minor} need")


def _write(path, contents, info):
    record = ""
    with zipfile.ZipFile(path, "w") as wheel:
        for name, data in contents.items():
            wheel.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED, 1)
            digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
            record += f"{name},sha256={digest},{len(data)}\n"
        wheel.writestr(zipfile.ZipInfo(f"{info}/RECORD"), f"{record}{info}/RECORD,,\n")
    return path
