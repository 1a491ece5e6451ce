"""Undo the notation of spreadsheets in a CSV cell, and detect the values that they have damaged."""

import re
from typing import Final

from ..core.text import cells

# Exports write ="0042" so that a spreadsheet keeps the value as text.
_TEXT_FORMULA: Final = re.compile(r'="((?:[^"]|"")*)"|=HYPERLINK\("([^"]*)"(?:[,;].*)?\)', re.DOTALL)
# They put an apostrophe before digits, and before a value that a spreadsheet would run as a formula.
_ESCAPED: Final = re.compile(r"'(?:[0-9]+|[-+=@][\w+/=@.,: -]*)")
_FORMULA_ERROR: Final = re.compile(r"#[A-ZÄÖÜ/0]+[!?]|#N/A|#NV|#{3,}|Err:\d{3}")
# For example, 1.2E+15, 42.0 and 1,001.
_REFORMATTED_NUMBER: Final = re.compile(r"-?(?:\d([.,]\d+)?[Ee]\+\d+|\d+\.0+)")
_GROUPED_NUMBER: Final = re.compile(r"-?(?:[1-9]\d{0,2}(?:[,'\u2019\xa0\u202f]\d{3})+(?:\.0+)?|\d+,00?)")
# These can be real IDs. A spreadsheet keeps 15 digits of a number, and reads an ID such as 3-1 as a date.
_POSSIBLY_REFORMATTED: Final = re.compile(
    r"[1-9]\d{0,2}(?:[., ]\d{3}){1,2}|\d{15}0+|\d\d?-(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)"
)
_SINGLE_VALUE_PARSERS: Final = (cells.parse_id, cells.parse_secret)
_LIST_PARSERS: Final = (cells.parse_list, cells.parse_names)


def read_cell(text: str, parser: object, *, is_free_text: bool) -> tuple[str, str]:
    """Return the text to give to `parser`, and a warning or "". Raise ValueError if the text is damaged."""
    if match := _TEXT_FORMULA.fullmatch(text):
        return match[2] or match[1].replace('""', '"'), ""
    if is_free_text:
        return text, ""
    if _ESCAPED.fullmatch(text):
        return text[1:], ""
    if _FORMULA_ERROR.fullmatch(text):
        raise ValueError("is a formula error; restore the original value")
    if parser not in (*_SINGLE_VALUE_PARSERS, *_LIST_PARSERS):
        return text, ""
    if _REFORMATTED_NUMBER.fullmatch(text) or (
        parser in _SINGLE_VALUE_PARSERS and _GROUPED_NUMBER.fullmatch(text)
    ):
        raise ValueError("is a reformatted number; restore the original value")
    if _POSSIBLY_REFORMATTED.fullmatch(text):
        return text, "may have been reformatted by a spreadsheet. Compare it with the original value."
    return text, ""
