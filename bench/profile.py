"""Profiles the worker's processes with py-spy during a benchmark.

Install py-spy separately with `pip install py-spy`. It samples only the function that holds the GIL, which
excludes system calls, so the CPU time of each kind of thread is printed too. Sampling uses CPU, so do not
compare a profiled run with other runs.
"""

import contextlib
import json
import re
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from bench import usage

SAMPLES_PER_SECOND = 250
MAX_FRAMES = 40
PROGRAM = Path(sys.executable).with_name("py-spy")
_LINE = re.compile(r":[0-9]+\)")


@contextlib.contextmanager
def profiling(pids: Sequence[int]) -> Iterator[None]:
    """Sample the processes while the block runs, then print the profile to stderr."""
    if not PROGRAM.exists():
        print("--profile needs py-spy: pip install py-spy", file=sys.stderr)
        yield
        return
    with tempfile.TemporaryDirectory() as folder:
        files = [Path(folder) / str(pid) for pid in pids]
        samplers = [_sampler(file) for file in files]
        before = _by_thread(pids)
        yield
        _print_threads(_by_thread(pids) - before)
        for sampler in samplers:
            sampler.send_signal(signal.SIGINT)
            sampler.wait(30)
        _print_stacks([line for file in files if file.exists() for line in file.read_text().splitlines()])


def _sampler(file: Path) -> subprocess.Popen[bytes]:
    options = ["record", "--gil", "--nonblocking", "-f", "raw", "-r", str(SAMPLES_PER_SECOND), "-d", "3600"]
    command = [str(PROGRAM), *options, "-p", file.name, "-o", str(file)]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def _by_thread(pids: Sequence[int]) -> Counter[str]:
    """Return CPU milliseconds by thread name."""
    cpu_ms = Counter[str]()
    for pid in pids:
        dump = subprocess.run(
            [str(PROGRAM), "dump", "--json", "--nonblocking", "-p", str(pid)], capture_output=True
        )
        for thread in json.loads(dump.stdout or "[]"):
            task = Path(f"/proc/{pid}/task/{thread['os_thread_id']}/stat")
            cpu_ms[thread["thread_name"]] += round(usage.read_cpu_seconds(task) * 1000)
    return cpu_ms


def _print_threads(cpu_ms: Counter[str]) -> None:
    total = max(1, sum(cpu_ms.values()))
    for name, used in cpu_ms.most_common():
        print(f"{100 * used / total:6.1f} % of {total} ms CPU: {name}", file=sys.stderr)


def _print_stacks(lines: Iterable[str]) -> None:
    self_samples, cumulative_samples, total = Counter[str](), Counter[str](), 0
    for line in lines:
        stack, _, number = line.rpartition(" ")
        frames, count = [_LINE.sub(")", frame) for frame in stack.split(";")], int(number)
        total += count
        self_samples[frames[-1]] += count
        cumulative_samples.update(dict.fromkeys(frames, count))
    for title, counter in (("self", self_samples), ("with callees", cumulative_samples)):
        print(f"-- {title}, % of {total} samples", file=sys.stderr)
        for frame, samples in counter.most_common(MAX_FRAMES):
            print(f"{100 * samples / max(1, total):6.1f}  {frame}", file=sys.stderr)
