"""Programs that call the page's functions, by the first framework of their language.

Each is a file name and its source, and reads the file `input`.
"""

import sys
from pathlib import Path

from . import toolchains
from .toolchains import require, run

# Each line of the input has the body, the secret, and the names and values of the headers, in base64 and
# separated by `|`. The programs print the verdict on each, and fail if a function raises an unexpected error.
VERIFYING_PROGRAMS = {
    "Django": (
        "main.py",
        """
import base64
from webhook_signature import verify

for line in open("input").read().splitlines():
    body, *parts = map(base64.b64decode, line.split("|"))
    secret, *parts = [part.decode() for part in parts]
    try:
        verify(body, dict(zip(parts[::2], parts[1::2])), secret)
        print("true")
    except ValueError:
        print("false")""",
    ),
    "Express": (
        "main.mjs",
        """
import fs from "node:fs";
import { verify } from "./webhook-signature.mjs";

for (const line of fs.readFileSync("input", "utf8").split("\\n")) {
  const [body, secret, ...parts] = line.split("|").map((part) => Buffer.from(part, "base64"));
  const headers = {};
  while (parts.length) headers[parts.shift()] = String(parts.shift());
  try {
    verify(body, headers, String(secret));
    console.log("true");
  } catch {
    console.log("false");
  }
}""",
    ),
    "Rails": (
        "main.rb",
        """
require "./config/initializers/webhook_signature"

File.readlines("input", chomp: true).each do |line|
  body, secret, *parts = line.split("|", -1).map { |part| part.unpack1("m").force_encoding("UTF-8") }
  puts authentic?(body, parts.each_slice(2).to_h, secret)
end""",
    ),
    "PHP": (
        "main.php",
        """<?php
set_error_handler(fn ($code, $message) => throw new Exception($message));
require 'webhook_signature.php';

foreach (file('input', FILE_IGNORE_NEW_LINES) as $line) {
    $parts = array_map('base64_decode', explode('|', $line));
    $headers = array_column(array_chunk(array_slice($parts, 2), 2), 1, 0);
    echo isAuthentic($parts[0], $headers, $parts[1]) ? 'true ' : 'false ';
}""",
    ),
    "Go": (
        "main.go",
        """
package main

import ("encoding/base64"; "os"; "strings")

func main() {
    input, _ := os.ReadFile("input")
    for _, line := range strings.Fields(string(input)) {
        parts, headers := strings.Split(line, "|"), map[string]string{}
        for i, part := range parts {
            decoded, _ := base64.StdEncoding.DecodeString(part)
            parts[i] = string(decoded)
        }
        for i := 2; i < len(parts); i += 2 { headers[parts[i]] = parts[i+1] }
        println(IsAuthentic([]byte(parts[0]), headers, parts[1]))
    }
}""",
    ),
    "Spring Boot": (
        "Main.java",
        """
package com.example.demo;

import java.nio.file.*;
import java.util.*;

class Main {
    public static void main(String[] args) throws Exception {
        for (String line : Files.readAllLines(Path.of("input"))) {
            var parts = line.split("[|]", -1);
            var headers = new HashMap<String, String>();
            for (int i = 0; i < parts.length; i++)
                parts[i] = new String(Base64.getDecoder().decode(parts[i]));
            for (int i = 2; i < parts.length; i += 2) headers.put(parts[i], parts[i + 1]);
            System.out.println(Webhooks.isAuthentic(parts[0].getBytes(), headers, parts[1]));
        }
    }
}""",
    ),
    "ASP.NET Core": (
        "Program.cs",
        """
var utf8 = System.Text.Encoding.UTF8;
foreach (var line in File.ReadLines("input"))
{
    var parts = line.Split('|').Select(part => utf8.GetString(Convert.FromBase64String(part))).ToArray();
    var headers = parts.Skip(2).Chunk(2).ToDictionary(pair => pair[0], pair => pair[1]);
    Console.WriteLine(Webhooks.IsAuthentic(utf8.GetBytes(parts[0]), headers, parts[1]) ? "true" : "false");
}""",
    ),
}
# Each line of the input is a secret or a public key. The programs print its response to `CHALLENGE`.
CHALLENGE_PROGRAMS = {
    "Django": (
        "main.py",
        """
import os
from webhook_challenge import respond_to_challenge

for secret in open("input").read().splitlines():
    print(respond_to_challenge(os.environ["CHALLENGE"], secret))""",
    ),
    "Express": (
        "main.mjs",
        """
import fs from "node:fs";
import { respondToChallenge } from "./webhook-challenge.mjs";

for (const secret of fs.readFileSync("input", "utf8").split("\\n")) {
  console.log(respondToChallenge(process.env.CHALLENGE, secret));
}""",
    ),
    "Rails": (
        "main.rb",
        """
require "./config/initializers/webhook_challenge"

File.readlines("input", chomp: true).each { |secret| puts respond_to_challenge(ENV["CHALLENGE"], secret) }""",
    ),
    "PHP": (
        "main.php",
        """<?php
require 'webhook_challenge.php';

foreach (file('input', FILE_IGNORE_NEW_LINES) as $secret) {
    echo respondToChallenge(getenv('CHALLENGE'), $secret), ' ';
}""",
    ),
    "Go": (
        "main.go",
        """
package main

import ("os"; "strings")

func main() {
    input, _ := os.ReadFile("input")
    for _, secret := range strings.Split(string(input), "\\n") {
        response, _ := RespondToChallenge(os.Getenv("CHALLENGE"), secret)
        println(response)
    }
}""",
    ),
    "Spring Boot": (
        "Main.java",
        """
package com.example.demo;

import java.nio.file.*;

class Main {
    public static void main(String[] args) throws Exception {
        for (String secret : Files.readAllLines(Path.of("input")))
            System.out.println(WebhookChallenge.respond(System.getenv("CHALLENGE"), secret));
    }
}""",
    ),
    "ASP.NET Core": (
        "Program.cs",
        """
foreach (var secret in File.ReadLines("input"))
    Console.WriteLine(WebhookChallenge.Respond(Environment.GetEnvironmentVariable("CHALLENGE")!, secret));""",
    ),
}
# The input is the body of a batch. The programs print the ID of each event that the sample handles.
BATCH_PROGRAMS = {
    "Django": (
        "main.py",
        'SAMPLE\nreceive_batch(open("input").read(), set(), lambda event: print(event["id"]))',
    ),
    "Express": (
        "main.mjs",
        """SAMPLE
import fs from "node:fs";
await receiveBatch(fs.readFileSync("input"), new Set(), (event) => console.log(event.id));""",
    ),
    "Rails": ("main.rb", 'SAMPLE\nreceive_batch(File.read("input"), []) { |event| puts event["id"] }'),
    "PHP": (
        "main.php",
        """<?php
SAMPLE
$ids = [];
receiveBatch(file_get_contents("input"), $ids, fn ($event) => print($event["id"] . " "));""",
    ),
    "Go": (
        "main.go",
        """package main
import "os"
SAMPLE
func main() {
    body, _ := os.ReadFile("input")
    ReceiveBatch(body, map[string]bool{}, func(event Event) error { println(event.ID); return nil })
}""",
    ),
    # Java has no JSON parser, so its sample takes parsed events.
    "Spring Boot": (
        "Main.java",
        """
import java.util.*;

class Main {
    public static void main(String[] args) {
        List<Map<String, Object>> events = List.of(MAPS);
        Batches.receive(events, new HashSet<>(), event -> System.out.println(event.get("id")));
    }
}""",
    ),
    "ASP.NET Core": (
        "Program.cs",
        """
Batches.Receive(File.ReadAllBytes("input"), new HashSet<string>(), item => Console.WriteLine(item["id"]));""",
    ),
}


def run_program(folder, program, files, **variables):
    """Run a program beside other files, and return the words that it prints."""
    name, source = program
    if name.endswith(".cs"):
        toolchains.create_dotnet_project(folder, "console")
    for path, text in {**files, name: source}.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text, "utf-8")
    return run(folder, *_build(folder, name), **variables).split()


def _build(folder, name):
    """Return the command that runs a program."""
    match Path(name).suffix:
        case ".py":
            return [sys.executable, name]
        case ".mjs":
            (folder / "node_modules").symlink_to(toolchains.require_node_modules())
            return ["node", name]
        case ".rb":
            require("ruby")
            return ["ruby", name]
        case ".php":
            require("php")
            return ["php", name]
        case ".go":
            require("go")
            run(folder, "go", "mod", "init", "example.com/shop")
            run(folder, "go", "mod", "tidy")
            return ["go", "run", *folder.glob("*.go")]
        case ".java":
            require("javac")
            run(folder, "javac", "-d", "out", *folder.glob("*.java"))
            main = next(folder.glob("out/**/Main.class")).relative_to(folder / "out")
            return ["java", "-cp", "out", ".".join(main.with_suffix("").parts)]
        case _:
            return toolchains.build_dotnet_project(folder)
