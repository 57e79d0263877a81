"""New virtual environments, into which the project is installed as its users install it."""

import os
import subprocess
from pathlib import Path

import uv

ROOT = Path(__file__).resolve().parents[2]


def run(*command, cwd=None, **variables):
    """Run a program that cannot see the checkout, and return what it prints."""
    environment = os.environ | {"PYTHONPATH": "", "PYTHONDONTWRITEBYTECODE": ""} | variables
    ran = subprocess.run(
        [*map(str, command)], cwd=cwd, env=environment, check=False, capture_output=True, text=True, timeout=2400
    )
    assert ran.returncode == 0, ran.stdout[-6000:] + ran.stderr[-3000:]
    return ran.stdout


def new_environment(folder, python, *requirements):
    """Create an environment with these packages, and return its `bin` folder."""
    run(uv.find_uv_bin(), "venv", "--python", python, folder, cwd=folder.parent)
    run(uv.find_uv_bin(), "pip", "install", "--python", folder, *requirements, cwd=folder.parent)
    return folder / "bin"
