"""The code that the portal shows with a new key verifies the requests that are then sent."""

import hmac
import json
import os
import re
import shutil
import subprocess
import sys
from html import unescape
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from django.db import transaction
from requests.structures import CaseInsensitiveDict
from standardwebhooks import WebhookVerificationError

from tests.portal.editing import Editor, configure, create, portal, receiver, sent_headers
from tests.support.net.receiver import Receiver
from webhooks_app import emit
from webhooks_app.core.signing import SCHEMES
from webhooks_app.models import Endpoint
from webhooks_app.worker import inline

__all__ = ["portal", "receiver"]

NODE = Path(__file__).parents[1] / "node"


# For each language: the command, the file name, and a program that verifies a valid and a modified request.
# The uppercase placeholders are replaced with JSON strings, which are valid literals in all four languages.
PROGRAMS = {
    "Ruby": (
        ["ruby"],
        "sample.rb",
        """SAMPLE
headers = PAIRS.split("|").each_slice(2).to_h
puts [BODY, BODY + " "].map { |body| authentic?(body, headers, KEY) }.join(" ")""",
    ),
    "PHP": (
        ["php"],
        "sample.php",
        """<?php
SAMPLE
$headers = array_column(array_chunk(explode("|", PAIRS), 2), 1, 0);
foreach ([BODY, BODY . " "] as $body) { echo isAuthentic($body, $headers, KEY) ? "true " : "false "; }""",
    ),
    "Go": (
        ["go", "run"],
        "sample.go",
        """package main
import texts "strings"
SAMPLE
func main() {
    headers, parts := map[string]string{}, texts.Split(PAIRS, "|")
    for i := 0; i < len(parts); i += 2 { headers[parts[i]] = parts[i+1] }
    println(IsAuthentic([]byte(BODY), headers, KEY), IsAuthentic([]byte(BODY+" "), headers, KEY))
}""",
    ),
    "Java": (
        ["java"],
        "Sample.java",
        # The first class of a file is run.
        """IMPORTS
class Main {
    public static void main(String[] args) throws Exception {
        var headers = new java.util.HashMap<String, String>();
        var parts = PAIRS.split("[|]");
        for (int i = 0; i < parts.length; i += 2) headers.put(parts[i], parts[i + 1]);
        for (String body : new String[] {BODY, BODY + " "})
            System.out.print(Webhooks.isAuthentic(body.getBytes("UTF-8"), headers, KEY) + " ");
    }
}
SAMPLE""",
    ),
}


# Two envelopes, and CloudEvents that differ in only their source or their ID.
BATCH = [
    {"id": "a"},
    {"id": "b"},
    {"source": "/orders", "id": "1001"},
    {"source": "/invoices", "id": "1001"},
    {"source": "/orders", "id": "1002"},
    {"source": "/orders1", "id": "001"},
]
BATCH_COMMANDS = {
    "Python": ([sys.executable], "sample.py"),
    "JavaScript": (["node"], "sample.mjs"),
    **{language: (command, name) for language, (command, name, _) in PROGRAMS.items()},
}
# Programs that pass BODY, which repeats each event, to a sample for batches and print each handled ID.
BATCH_PROGRAMS = {
    "Python": 'SAMPLE\nreceive_batch(BODY, set(), lambda event: print(event["id"]))',
    "JavaScript": "SAMPLE\nawait receiveBatch(BODY, new Set(), (event) => console.log(event.id));",
    "Ruby": 'SAMPLE\nreceive_batch(BODY, []) { |event| puts event["id"] }',
    "PHP": '<?php\nSAMPLE\n$ids = [];\nreceiveBatch(BODY, $ids, fn ($event) => print($event["id"] . " "));',
    "Go": """package main
SAMPLE
func main() {
    ReceiveBatch([]byte(BODY), map[string]bool{}, func(event Event) error { println(event.ID); return nil })
}""",
    # Java has no JSON parser, so its sample takes parsed events.
    "Java": """IMPORTS
class Main {
    public static void main(String[] args) {
        List<Map<String, Object>> events = List.of(MAPS);
        Batches.receive(events, new java.util.HashSet<>(), event -> System.out.println(event.get("id")));
    }
}
SAMPLE""",
}


def read_blocks(html: str) -> list[str]:
    return [unescape(text) for text in re.findall(r"<pre[^>]*>(.*?)</pre>", html, re.DOTALL)]


def rotate_and_send(
    portal: Editor, receiver: Receiver, scheme: str, language: str
) -> tuple[str, str, SimpleNamespace]:
    """Return the key and a sample from the page, and a delivered request that is signed with the key."""
    portal.add(url=receiver.url("acme"))
    path = f"/portal/{Endpoint.objects.get().public_id}/secret/"
    page = portal.client.post(path, {"overlap": "0", "signing": scheme}).text
    # The samples must keep working while the next rotation overlaps.
    portal.client.post(path, {"overlap": "24"})
    with transaction.atomic():
        emit("order.paid", tenant="acme", data={"name": "Jürgen 😊"})
    inline.run()
    [post] = receiver.at("acme")
    headers = CaseInsensitiveDict({name.lower(): value for name, value in post.headers.items()})
    request = SimpleNamespace(method="POST", url=receiver.url("acme"), headers=headers, body=post.body)
    *install, code = read_blocks(page.partition(f"<summary>{language}<")[2].partition("</details>")[0])
    assert bool(install) != ("needs only the standard library" in code)
    return read_blocks(page)[0], code, request


@pytest.mark.parametrize("scheme", SCHEMES)
def test_python_sample(portal: Editor, receiver: Receiver, settings: Any, scheme: str) -> None:
    configure(settings, SHA256_HEADER="X-Shop-Signature", PORTAL_SCHEMES=[scheme])
    key, code, request = rotate_and_send(portal, receiver, scheme, "Python")
    assert code in unescape(portal.client.get("/portal/security/").text)
    sample: dict[str, Any] = {}
    exec(code, sample)
    sample["verify"](request, key)
    request.body += b" "
    with pytest.raises((ValueError, WebhookVerificationError), match="signature"):
        sample["verify"](request, key)


@pytest.mark.once
@pytest.mark.parametrize("scheme", ["v1", "v1a", "sha256"])
def test_javascript_sample(portal: Editor, receiver: Receiver, scheme: str) -> None:
    node = shutil.which("node")
    if not node or not (NODE / "node_modules").exists():
        pytest.skip("not run, optional: the JavaScript samples (Node.js and npm)")
    key, code, request = rotate_and_send(portal, receiver, scheme, "JavaScript")
    script = f"""{code}
        import assert from "node:assert";
        const [body, headers, key] = {json.dumps([request.body.decode(), dict(request.headers), key])};
        verify(body, headers, key);
        assert.throws(() => verify(body + " ", headers, key), /signature/);
    """
    result = subprocess.run(
        [node, "--input-type=module"], input=script, text=True, cwd=NODE, capture_output=True, check=False
    )
    assert result.returncode == 0, result.stderr


@pytest.mark.once
@pytest.mark.parametrize("scheme", ["v1", "v1a", "sha256"])
@pytest.mark.parametrize("language", PROGRAMS)
def test_samples_in_other_languages(portal, receiver, tmp_path_factory, language, scheme):
    command, name, program = PROGRAMS[language]
    if shutil.which(command[0]) is None:
        pytest.skip(f"not run, optional: samples in {language}")
    key, code, request = rotate_and_send(portal, receiver, scheme, language)
    pairs = "|".join(part for header in request.headers.items() for part in header)
    literals = {"BODY": request.body.decode(), "KEY": key, "PAIRS": pairs}
    assert run_sample(tmp_path_factory, command, name, program, code, literals) == ["true", "false"]


@pytest.mark.once
@pytest.mark.parametrize("language", BATCH_PROGRAMS)
def test_batch_samples_handle_each_event_once(portal, tmp_path_factory, language):
    command, name = BATCH_COMMANDS[language]
    if shutil.which(command[0]) is None:
        pytest.skip(f"not run, optional: samples in {language}")
    create(batch={"max_events": 100})
    samples = portal.client.get("/portal/security/").text.partition("<h3>Batches<")[2]
    code = read_blocks(samples.partition(f"<summary>{language}<")[2])[0]
    events = BATCH * 2
    literals = {"BODY": json.dumps([{**event, "type": "order.paid", "data": {"n": 1}} for event in events])}
    maps = [f"Map.of({json.dumps(event, separators=(',', ',')).strip('{}')})" for event in events]
    program = BATCH_PROGRAMS[language].replace("MAPS", ", ".join(maps))
    handled = run_sample(tmp_path_factory, command, name, program, code, literals)
    assert handled == [event["id"] for event in BATCH]


def run_sample(tmp_path_factory, command, name, program, code, literals):
    """Run a program that contains a sample, and return the words that it prints."""
    imports = "".join(re.findall(r"(?m)^import .*;\n", code))
    values = {mark: json.dumps(value, ensure_ascii=False) for mark, value in literals.items()}
    values |= {"IMPORTS": imports, "SAMPLE": code.replace(imports, "")}
    path = tmp_path_factory.mktemp("sample") / name
    path.write_text(re.sub("|".join(values), lambda match: values[match[0]], program), "utf-8")
    cache = str(tmp_path_factory.getbasetemp() / "go")
    environment = {**os.environ, "GOCACHE": cache, "GOFLAGS": "-mod=mod", "LANG": "C.UTF-8"}
    done = subprocess.run([*command, path], capture_output=True, text=True, timeout=240, env=environment)
    return (done.stdout + done.stderr).split()


def test_scheme_changes_without_revealing_the_current_secret(portal: Editor, receiver: Receiver) -> None:
    secret = "whsec_" + "abcd" * 8
    portal.add(url=receiver.url("acme"), secret=secret)
    path = f"/portal/{Endpoint.objects.get().public_id}/secret/"
    page = portal.client.post(path, {"overlap": "0", "signing": "sha256", "keep_secret": "on"}).text
    assert secret not in page
    signature = sent_headers(receiver)["x-hub-signature-256"]
    assert signature == "sha256=" + hmac.digest(secret.encode(), receiver.at("acme")[-1].body, "sha256").hex()
