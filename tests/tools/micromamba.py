"""Installs micromamba from conda-forge into a folder, with conda's own library for Python.

micromamba.py PREFIX
"""

import asyncio
import sys

import rattler  # type: ignore[import-not-found]


async def install(prefix: str) -> None:
    machine = rattler.VirtualPackage.detect()
    packages = await rattler.solve(["conda-forge"], ["micromamba=2.9"], virtual_packages=machine)
    await rattler.install(packages, prefix, show_progress=False)


asyncio.run(install(sys.argv[1]))
