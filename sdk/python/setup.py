"""Installs muster.py as a package, because type checkers ignore an installed single-file module (PEP 561)."""

from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildTypedPackage(build_py):
    def run(self):
        package = Path(self.build_lib, "muster")
        package.mkdir(parents=True, exist_ok=True)
        (package / "__init__.py").write_bytes(Path("muster.py").read_bytes())
        (package / "py.typed").touch()


setup(cmdclass={"build_py": BuildTypedPackage})
