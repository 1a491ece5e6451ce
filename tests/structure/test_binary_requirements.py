"""The package, each extra and the image can be installed without a compiler."""

import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement

from tests.support.sources import ROOT

pytestmark = [pytest.mark.wheel, pytest.mark.once]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
# The platforms of the image, and those that are supported for development.
PLATFORMS = ["x86_64-manylinux_2_36", "aarch64-manylinux_2_36", "macos", "windows"]


def resolve(requirements: list[str], platform: str) -> None:
    """Fail unless the package's dependencies and the given requirements have wheels."""
    command = [sys.executable, "-m", "uv", "pip", "compile", "--python", sys.executable, "-"]
    done = subprocess.run(
        [*command, "--only-binary", ":all:", "--python-platform", platform],
        input="\n".join([*PROJECT["dependencies"], *requirements]),
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, f"{platform}: {done.stderr}"


@pytest.mark.parametrize("extra", [None, *EXTRAS])
def test_package_and_extras_have_wheels(extra: str | None) -> None:
    for platform in PLATFORMS:
        resolve(EXTRAS[extra] if extra else [], platform)


@pytest.mark.parametrize("platform", PLATFORMS[:2])
def test_requirements_of_the_image_have_wheels(platform: str) -> None:
    lines = (ROOT / "requirements.txt").read_text().splitlines()
    # The checkout itself is pure Python, but has no wheel, so its line is replaced with its extras.
    (checkout,) = (line for line in lines if line.startswith("-e ."))
    lines.remove(checkout)
    for extra in Requirement(checkout.replace("-e .", PROJECT["name"])).extras:
        lines += EXTRAS[extra]
    resolve(lines, platform)
