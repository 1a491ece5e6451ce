"""Files and values as other programs write them. Each is read as it was meant, or rejected with the cause."""

import csv
import io
import json
from typing import Any

import pytest

from webhooks_app import event_type
from webhooks_app.destinations.encryption import decrypt_secret
from webhooks_app.models import Endpoint

from .samples import CSV, JSON, assert_sample_was_imported, load

__all__ = ["load"]

pytestmark = [pytest.mark.django_db, pytest.mark.once]

ROW = {
    "url": "https://a.customer.com/",
    "events": "*",
    "tenant": "acme",
    "secret": "s3cr3t",
    "signing": "sha256",
}
UUID = "0b9c1f6e-6c1d-4c57-9c53-0d7f3f1c2a11"
BOTH = ["eu", "us"]
TYPES = ["order.paid", "order.shipped"]
NULLS = ("NULL", "null", "None", "nan", "NaN", "<NA>", "\\N", "N/A", "[NULL]", "(null)")


def write_csv(rows: list[list[Any]], **dialect: Any) -> str:
    output = io.StringIO()
    csv.writer(output, **dialect).writerows(rows)
    return output.getvalue()


def write_row(**cells: str) -> str:
    row = {name: cell for name, cell in (ROW | cells).items() if name != "secret" or "secrets" not in cells}
    return write_csv([list(row), list(row.values())])


def read_stored(column: str) -> Any:
    endpoint = Endpoint.objects.get()
    if column.startswith("secret"):
        keys = endpoint.secrets.order_by("version")
        texts = [
            decrypt_secret(endpoint.public_id, key.version, key.sealed).partition(":")[2] for key in keys
        ]
        return texts if column == "secrets" else texts[0]
    return getattr(endpoint, {"tenant": "tenant_id", "id": "external_id"}.get(column, column))


INTENDED = [
    *(
        ("channels", cell, BOTH)
        for cell in (
            "{'eu', 'us'}",
            "('eu', 'us')",
            "frozenset({'eu', 'us'})",
            "['eu' 'us']",
            "['eu'\n 'us']",
            "[b'eu' b'us']",
            "array(['eu', 'us'], dtype='<U2')",
            "[np.str_('eu'), np.str_('us')]",
            "<QuerySet ['eu', 'us']>",
            "[('eu',), ('us',)]",
            "[u'eu', u'us']",
            "['eu', nan, None, 'us']",
            "'eu', 'us'",
            "'eu'; 'us'",
            "[eu, us]",
            "{eu,us,NULL}",
            '{"eu","us"}',
            'c("eu", "us")',
            '"[\\"eu\\", \\"us\\"]"',
        )
    ),
    ("events", "['order.paid' 'order.shipped']", TYPES),
    ("events", "{'order.paid', 'order.shipped'}", TYPES),
    ("events", "[order.paid order.shipped]", TYPES),
    ("identity_ids", "[ 1 22]", ["1", "22"]),
    ("identity_ids", "[1. 2.]", ["1", "2"]),
    ("identity_ids", '{"a,b","c \\"d\\""}', ["a,b", 'c "d"']),
    ("identity_ids", f"[UUID('{UUID}')]", [UUID]),
    *(("channels", cell, None) for cell in (*NULLS, "set()", "{}", "{NULL}")),
    *(("headers", cell, []) for cell in ("null", "NULL", "NA")),
    ("partner_id", "NULL", None),
    ("expires_at", "NaT", None),
    ("description", "\\N", ""),
    ("max_in_flight", "10.0", 10),
    ("receipts", "0.0", False),
    ("tenant", '="0042"', "0042"),
    ("tenant", '="1,001"', "1,001"),
    ("tenant", "'-100123", "-100123"),
    ("tenant", "'0042", "0042"),
    ("tenant", "'acme'", "acme"),
    ("tenant", "(42,)", "42"),
    ("tenant", "np.int64(42)", "42"),
    ("id", f"UUID('{UUID}')", UUID),
    ("url", '=HYPERLINK("https://b.customer.com/","Open")', "https://b.customer.com/"),
    ("metadata", '"a"=>"b=>c", "d"=>"e"', {"a": "b=>c", "d": "e"}),
    ("metadata", "OrderedDict([('a', 'b')])", {"a": "b"}),
    ("metadata", json.dumps(json.dumps({"a": "b"})), {"a": "b"}),
    *(("secret", cell, "top-secret-1") for cell in ("b'top-secret-1'", "bytearray(b'top-secret-1')")),
    *(("secret", prefix + b"top-secret-1".hex(), "top-secret-1") for prefix in ("\\x", "\\\\x", "0x")),
    ("secret", "'+ZmFrZQ==", "+ZmFrZQ=="),
    *(("secrets", cell, ["a,b", "c"]) for cell in ("[b'a,b', b'c']", "['a,b' 'c']", '{"a,b",c}')),
]
UNCHANGED = [
    *(("tenant", cell) for cell in ("'s-Hertogenbosch", "O'Neil", "12e345", "10.0.0.1", "-7", "f(x)", "(1)")),
    *(
        ("secret", cell)
        for cell in ("b'x", "a*b**c***d!e#f", "0x" + "9f" * 16, "=k3y", "'-a!b'c", "x(1)", "{a}")
    ),
    *(("secret", cell) for cell in ("Tr0ub4dor****&3x!", "kJ8s7dHq2mZp****Lw9Xc4Vb6Nn1", "my (hidden) key")),
    *(("description", cell) for cell in ("None", "N/A", "12.0", "b'x'", "'42", "#REF!")),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("column", "cell", "expected"),
    [
        *INTENDED,
        *((column, cell, cell) for column, cell in UNCHANGED),
        *(("channels", cell, [cell]) for cell in ("north america", "o'brien", "(eu)", "'t Gooi", "a(1)")),
        ("channels", "{007,1e5,true}", ["007", "1e5", "true"]),
        ("channels", '["null"]', ["null"]),
        ("channels", "['a b', \"o'c\"]", ["a b", "o'c"]),
    ],
)
def test_intended_value_is_stored(load: Any, column: str, cell: str, expected: Any):
    result = load(write_row(**{column: cell}), "--backslashes", "literal")
    assert result.code == 0, result
    assert "The value of" not in result.out
    assert read_stored(column) == expected


@pytest.mark.parametrize(
    ("column", "cell", "cause"),
    [
        *(
            ("secret", cell, "placeholder")
            for cell in (
                "*" * 28 + "a1b2",
                "whsec_••••a1b2",
                "sk_...a1b2",
                "ab***yz",
                "sk_live_****a1b2",
                "****-****-a1b2",
                "whsec_AbCdEfGhIjKlMnOp****",
                "token=[FILTERED]",
                "xxxxxxxxxxxxa1b2",
                "[Filtered]",
            )
        ),
        ("secret", "SecretStr('**********')", "placeholder"),
        ("headers", '{"Authorization": "Bearer ********"}', "placeholder"),
        ("authentication", '{"login": {"username": "a", "password": "[REDACTED]"}}', "placeholder"),
        ("url", "https://user:****@a.customer.com/", "masked"),
        ("secret", "<memory at 0x7f3a2c1b4e80>", "describes an object"),
        ("secret", "System.Byte[]", "describes an object"),
        ("tenant", "Tenant object (7)", "describes an object"),
        ("events", "shop.Topic.None", "describes an object"),
        ("channels", "System.Object[]", "describes an object"),
        ("channels", "<QuerySet [<Region: eu>]>", "valid JSON"),
        ("channels", "['eu', 'us'", "valid JSON"),
        ("channels", '{"eu": true}', "must be a list"),
        ("secret", "b'\\xff\\x00'", "binary data"),
        ("secret", "\\xff00", "binary data"),
        ("secret", "gAAAAAB" + "q" * 93, "encrypted"),
        ("secret", "'s3cr3t'", "quotation marks"),
        ("identity_ids", "[1 2 ... 9]", "shortened"),
        *(
            ("tenant", cell, "reformatted number")
            for cell in ("1,001", "1\xa0001", "-1.0E+12", "12,0", "-7.0")
        ),
        ("tenant", "######", "formula error"),
        ("tenant", "null", "None or NULL"),
        ("enabled", "NULL", "true or false"),
        ("expires_at", "2099-01-01 00:00", "no time zone"),
        ("payload_mode", "fat", "--include-personal-fields"),
    ],
)
def test_damaged_value_is_rejected_with_its_cause(load: Any, column: str, cell: str, cause: str):
    line = load(write_row(**{column: cell}), "--platform", "--generate-secrets").out.splitlines()[0]
    assert line.startswith("Not imported")
    assert f"{column}: " in line
    assert cause in line
    assert not Endpoint.objects.exists()


@pytest.mark.parametrize("source", ["csv", "json"])
@pytest.mark.parametrize(
    ("column", "cell", "expected"),
    [
        *(("secret", cell, cell) for cell in ("pass****word", "'s3cr3t'", "gAAAAAB" + "q" * 93)),
        ("secrets", '["a...b", "c"]', ["a...b", "c"]),
        ("tenant", "BLOB", "BLOB"),
        ("url", "https://a.customer.com/****", "https://a.customer.com/****"),
        ("headers", '{"X-Note": "wait..."}', ["X-Note"]),
    ],
)
def test_message_says_how_to_import_a_correct_value(
    load: Any, source: str, column: str, cell: str, expected: Any
):
    content = write_row(**{column: cell})
    if source == "json":
        content = json.dumps(list(csv.DictReader(io.StringIO(content))))
    assert f"pass --verbatim {column}" in load(content, source=source).out
    assert load(content, "--verbatim", column.upper(), source=source).code == 0
    stored = read_stored(column)
    assert ([header["name"] for header in stored] if column == "headers" else stored) == expected


def test_verbatim_reads_no_notation_and_accepts_no_guessable_secret(load: Any):
    options = ("--verbatim", "secret, tenant")
    assert "placeholder" in load(write_row(secret="********"), *options).out
    assert "--verbatim" not in load(write_row(secret="********")).out
    assert "sekret" in load(write_row(), "--verbatim", "sekret").fault
    assert load(write_row(secret="b'abc'", tenant="'0042"), *options).code == 0
    assert (read_stored("secret"), read_stored("tenant")) == ("b'abc'", "'0042")


@pytest.mark.parametrize(
    ("column", "cell", "expected"),
    [
        ("channels", "NA", ["NA"]),
        ("identity_ids", "{NULL}", []),
        ("tenant", "1.001", "1.001"),
        ("id", "1234567890123450", "1234567890123450"),
    ],
)
def test_ambiguous_value_is_kept_with_a_warning(load: Any, column: str, cell: str, expected: Any):
    assert "Warning for line 2: The value of" in load(write_row(**{column: cell})).out
    assert read_stored(column) == expected


TABLE = list(csv.reader(io.StringIO(CSV)))
ITEMS = json.loads(JSON)
COLUMNS = list(dict.fromkeys(name for item in ITEMS for name in item))
FRAME = [dict.fromkeys(COLUMNS, float("nan")) | {"enabled": True} | item for item in ITEMS]
BOXED = ["| " + " | ".join(cell or "NULL" for cell in row) + " |" for row in TABLE]
RULE = "+----+-----+"
FIXTURE = [
    {"model": "shop.hook", "pk": item["id"], "fields": {name: item[name] for name in item if name != "id"}}
    for item in ITEMS
]
LAYOUTS = {
    "csv pandas index": write_csv([[index, *row] for index, row in zip(("", 0, 1), TABLE, strict=True)]),
    "csv pandas twice": write_csv(
        [[index, *row] for index, row in zip(("Unnamed: 0", 0, 1), TABLE, strict=True)]
    ),
    "csv psql": "\n".join([BOXED[0][1:-1], RULE[1:-1], *(line[1:-1] for line in BOXED[1:]), "(2 rows)"]),
    "csv mysql table": "\n".join([RULE, BOXED[0], RULE, *BOXED[1:], RULE, "2 rows in set (0.00 sec)"]),
    "csv concatenated": "".join(
        "\ufeff" + write_csv([TABLE[0], row], quoting=csv.QUOTE_ALL) for row in TABLE[1:]
    ),
    "json dumpdata": json.dumps(FIXTURE),
    "json dumpdata lines": "\n\ufeff".join(map(json.dumps, FIXTURE)),
    "json page": json.dumps({"count": 2, "next": None, "previous": None, "results": ITEMS}),
    "json pages": json.dumps(
        [{"next": "?page=2", "results": ITEMS[:1]}, {"next": None, "results": ITEMS[1:]}]
    ),
    "json nan": json.dumps(FRAME),
    "json pandas columns": json.dumps({name: {"0": FRAME[0][name], "1": FRAME[1][name]} for name in COLUMNS}),
    "json pandas index": json.dumps(dict(enumerate(FRAME))),
    "json pandas split": json.dumps(
        {"columns": COLUMNS, "index": [0, 1], "data": [[row[name] for name in COLUMNS] for row in FRAME]}
    ),
}


@pytest.mark.parametrize("name", LAYOUTS)
def test_layout(load: Any, name: str):
    result = load(LAYOUTS[name], source=name.split()[0])
    assert result.code == 0, result
    assert_sample_was_imported()


@pytest.mark.parametrize("page", [{"count": 3}, {"next": "?cursor=a"}])
def test_missing_pages_are_reported(load: Any, page: dict[str, Any]):
    result = load(json.dumps({**page, "results": ITEMS}), source="json")
    assert result.code == 1
    assert "only a part of the list" in result.out
    assert_sample_was_imported()


@pytest.mark.parametrize(
    ("change", "cause"),
    [({"model": "shop.topic"}, "several models"), ({"fields": {"topics": [1, 2]}}, "--natural-foreign")],
)
def test_unusable_fixture(load: Any, change: dict[str, Any], cause: str):
    assert cause in load(json.dumps([FIXTURE[0], FIXTURE[1] | change]), source="json").fault


def test_ignore_unknown_skips_only_unknown_columns(load: Any):
    content = write_row(source="The sales team", plan="gold", max_in_flight="3")
    assert load(content, "--ignore-unknown", "--ignore-columns", "Source").code == 0
    assert read_stored("max_in_flight") == 3


MYSQL_COLUMNS = ["url", "events", "tenant", "secret", "description", "channels", "filter"]
# The same row in the output of `mysql --batch`, and of SELECT ... INTO OUTFILE with three sets of options.
MYSQL_ROWS = {
    "batch": (
        "\t",
        'https://a.customer.com/\t*\tCORP\\\\nina\tsé\\\\cr",et\\\\\tone\r\\ntwo\\tthree\tNULL\t'
        '{"data.city": "Z\\\\u00fcrich"}\n',
    ),
    "tabs": (
        "\t",
        'https://a.customer.com/\t*\tCORP\\\\nina\tsé\\\\cr",et\\\\\tone\r\\\ntwo\\\tthree\t\\N\t'
        '{"data.city": "Z\\\\u00fcrich"}\n',
    ),
    "commas": (
        ",",
        'https://a.customer.com/,*,CORP\\\\nina,sé\\\\cr"\\,et\\\\,one\r\\\ntwo\tthree,\\N,'
        '{"data.city": "Z\\\\u00fcrich"}\n',
    ),
    "quoted": (
        ",",
        '"https://a.customer.com/","*","CORP\\\\nina","sé\\\\cr\\",et\\\\","one\\\r\ntwo\tthree",\\N,'
        '"{\\"data.city\\": \\"Z\\\\u00fcrich\\"}"\r\n',
    ),
}


@pytest.mark.parametrize("name", MYSQL_ROWS)
def test_backslash_escapes_need_an_option(load: Any, name: str):
    delimiter, row = MYSQL_ROWS[name]
    content = f"{delimiter.join(MYSQL_COLUMNS)}\n{row}"
    assert "--backslashes escape" in load(content, "--signing", "sha256").fault
    assert not Endpoint.objects.exists()
    assert load(content, "--signing", "sha256", "--backslashes", "escape").code == 0
    assert list(map(read_stored, MYSQL_COLUMNS[2:])) == [
        "CORP\\nina",
        'sé\\cr",et\\',
        "one\ntwo\tthree",
        None,
        {"data.city": "Zürich"},
    ]


def test_literal_backslashes_are_kept(load: Any):
    content = write_row(secret="a\\\\b\\nc")
    assert "--backslashes literal" in load(content).fault
    assert load(content, "--backslashes", "literal").code == 0
    assert read_stored("secret") == "a\\\\b\\nc"


@pytest.mark.parametrize("arguments", [[], ["--backslashes", "escape"]])
def test_backslash_that_starts_no_escape_is_kept(load: Any, arguments: list[str]):
    assert load(write_row(secret="ab\\cd", channels="\\N"), *arguments).code == 0
    assert (read_stored("secret"), read_stored("channels")) == ("ab\\cd", None)


@pytest.mark.parametrize(("mode", "acknowledged"), [("snapshot", 1), ("fat", 1), ("thin", 0)])
def test_personal_fields_keep_the_payload_mode(load: Any, mode: str, acknowledged: int):
    event_type("order.paid", description="An order was paid.", personal=["email"])
    assert load(write_row(payload_mode=mode, fields="email"), "--include-personal-fields").code == 0
    assert (read_stored("payload_mode"), len(read_stored("acknowledged_fields"))) == (mode, acknowledged)
