"""Everything that model events use of Django beyond its documented interface.

`tests/connect/test_internals.py` has a test for each assumption. When those tests and the others in that
folder pass on a new version of Django, raise `NEWEST_TESTED_DJANGO`.
"""

from typing import Final

NEWEST_TESTED_DJANGO: Final = (6, 1)
