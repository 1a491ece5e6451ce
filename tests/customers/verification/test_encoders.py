"""The portal's test fails for a receiver that parses the body and encodes it again, in every language."""

import json
import sys

import pytest

from tests.portal.signatures import create, receiver, run_test

from . import toolchains

__all__ = ["receiver"]

pytestmark = pytest.mark.django_db

GO = """package main

import (
	"encoding/json"
	"os"
)

func main() {
	body, _ := os.ReadFile("body.json")
	var event any
	json.Unmarshal(body, &event)
	body, _ = json.Marshal(event)
	os.Stdout.Write(body)
}
"""
# Each command prints `body.json`, parsed and encoded with the default options.
COMMANDS = {
    "JavaScript": ["node", "-e", "process.stdout.write(JSON.stringify(require('./body.json')))"],
    "PHP": ["php", "-r", "echo json_encode(json_decode(file_get_contents('body.json')));"],
    "Python": [sys.executable, "-c", "import json; print(json.dumps(json.load(open('body.json'))), end='')"],
    "Ruby": ["ruby", "-rjson", "-e", "print JSON.generate(JSON.parse(File.read('body.json')))"],
    "Go": ["go", "run", "main.go"],
}


@pytest.mark.parametrize("language", COMMANDS)
def test_encoder_changes_the_body(receiver, visitor, tmp_path, language):
    command = COMMANDS[language]
    if language != "Python":
        toolchains.require(command[0])
    run_test(visitor("jo@acme"), create(receiver))
    (post,) = receiver.posts
    (tmp_path / "body.json").write_bytes(post.body)
    (tmp_path / "main.go").write_text(GO)
    encoded = toolchains.run(tmp_path, *command).encode()
    assert json.loads(encoded) == json.loads(post.body)
    assert encoded != post.body
