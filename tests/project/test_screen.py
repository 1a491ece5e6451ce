"""The demo's output on a terminal and in a log."""

import io

from project.demo.screen import Screen


class Terminal(io.StringIO):
    """A text stream that says it is a terminal."""

    def isatty(self) -> bool:
        return True


def render_output(out: io.StringIO) -> str:
    """Write lines and progress updates, and return the output."""
    screen = Screen(out)
    screen.progress("0 of 2")
    screen.progress("0 of 2")
    screen.write_line("first")
    screen.progress("1 of 2")
    screen.end_progress()
    screen.write_line("end")
    return out.getvalue()


def test_log_gets_only_the_final_progress_line() -> None:
    assert render_output(io.StringIO()) == "first\n1 of 2\nend\n"


def test_terminal_updates_progress_in_place() -> None:
    clear = "\r\033[2K"
    assert render_output(Terminal()) == f"{clear}0 of 2{clear}first\n0 of 2{clear}1 of 2\nend\n"


def test_unencodable_characters_are_replaced() -> None:
    raw = io.BytesIO()
    out = io.TextIOWrapper(raw, encoding="ascii")
    Screen(out).write_line("✓ done")
    assert raw.getvalue() == b"? done\n"
