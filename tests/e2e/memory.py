"""Measure the memory of a process."""


def resident_kb(pid):
    """Return how much memory a process has in use, in kB."""
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmRSS"))
