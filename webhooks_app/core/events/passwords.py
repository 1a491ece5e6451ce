"""Remove users' passwords from the data of a model event.

The declaration of a serializer class shows where it writes a password. A function has no declaration, so its
data is compared with the users that it could read.
"""

import re
from collections.abc import Collection, Iterator, Set
from typing import Any, Final, NamedTuple

PASSWORD: Final = "password"  # noqa: S105
# A shorter value of the password field, such as "", can equal an unrelated value by chance.
MIN_HASH_LENGTH: Final = 32
# Django separates the parts of a hash with "$", and starts an unusable password with "!".
_HASH_MARK: Final = re.compile(r"\$|^!")


class Login(NamedTuple):
    """The stored values of one user."""

    username: object
    password: str


def may_contain_password(data: Any) -> bool:
    """Return False if `remove_known_passwords()` would not change the data, whatever the users are."""
    if isinstance(data, str):
        return _may_contain_hash(data)
    if isinstance(data, dict):
        return PASSWORD in data or any(map(may_contain_password, data.values()))
    return isinstance(data, list) and any(map(may_contain_password, data))


def _may_contain_hash(text: str) -> bool:
    return len(text) >= MIN_HASH_LENGTH and _HASH_MARK.search(text) is not None


def remove_known_passwords(data: Any, logins: Collection[Login], user_fields: Collection[Set[str]]) -> Any:
    """Return a copy of the data without the passwords of `logins`.

    A key named "password" is removed. Elsewhere, a hash becomes "", which still matches the data's schema.

    Args:
        user_fields: The field names of each user model. An object that has all of them is a user's row.
    """
    passwords = {login.password for login in logins if login.password}
    hashes = {password for password in passwords if len(password) >= MIN_HASH_LENGTH}
    # Another model's password can be empty too, so such a user is recognized by its name.
    blank_names = {login.username for login in logins if not login.password and login.username}

    def is_user(row: dict[Any, Any]) -> bool:
        password = row[PASSWORD]
        if any(row.keys() >= names for names in user_fields):
            return True
        if password == "":
            return not blank_names.isdisjoint(_iter_strings(row))
        return isinstance(password, str) and password in passwords

    def remove(value: Any) -> Any:
        if isinstance(value, list):
            return [remove(item) for item in value]
        if isinstance(value, dict):
            omits = PASSWORD in value and is_user(value)
            return {key: remove(item) for key, item in value.items() if not (omits and key == PASSWORD)}
        if isinstance(value, str) and _may_contain_hash(value):
            for password in [value] if value in hashes else hashes:
                value = value.replace(password, "")
        return value

    return remove(data)


def _iter_strings(row: dict[Any, Any]) -> Iterator[str]:
    return (value for value in row.values() if isinstance(value, str))
