"""A new project of each framework, to which the page's code is added as the page says.

Each project also has the path `/form`. It requires a CSRF token if the framework has such tokens.
"""

import shutil
import sys

from scripts.servers.processes import Server, is_listening

from . import toolchains
from .toolchains import TOOLS, require, run

# The place in a project's file for the lines that the page says to add.
PLACE = "ADDITION"


class Project(Server):
    """A customer's server.

    Args:
        blocks: The titles and the code from the page.
        variables: The environment variables that the page asks for.

    Attributes:
        files: The project's own files, besides those that its framework generates.
        sources: The folder for the page's files.
        installs: The packages that the page may ask for. The toolchain has them.
        csrf_status: The status with which `/form` rejects a form without a CSRF token, or None.
    """

    name = "customer"
    start_seconds = 120.0
    files = {}
    sources = "."
    installs = ()
    csrf_status = None

    def __init__(self, blocks, variables):
        super().__init__()
        self.account = None  # Another user could not read the toolchains.
        self.blocks = blocks
        self.variables = variables

    def create(self):
        """Install the toolchain, and generate the project if the framework has a generator."""

    def build(self):
        """Compile the project."""

    def prepare(self):
        self.create()
        for name, text in self.files.items():
            self.write(self.folder / name, text)
        for title, code in self.blocks:
            if title == "Install":
                assert code in self.installs
            elif title.startswith("Add to "):
                [name] = [name for name in self.files if name.endswith(title.removeprefix("Add to "))]
                self.write(self.folder / name, self.files[name].replace(PLACE, code))
            else:
                self.write(self.folder / self.sources / title, code)
        self.build()

    def write(self, path, text):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n", "utf-8")

    def environment(self):
        return {**toolchains.VARIABLES, **self.variables, "PORT": str(self.port)}

    def ready(self):
        return is_listening(self.port)


class PythonProject(Project):
    installs = (
        "pip install standardwebhooks",
        'pip install "standardwebhooks[asymmetric]>=1.4.2"',
        "pip install cryptography",
        "pip install http-message-signatures",
    )


class Django(PythonProject):
    csrf_status = 403
    files = {
        "shop/urls.py": """
from django.http import HttpResponse
from django.urls import path

urlpatterns = [path("form", lambda request: HttpResponse())]
ADDITION"""
    }

    def create(self):
        run(self.folder, sys.executable, "-m", "django", "startproject", "shop", ".")

    def command(self):
        return [sys.executable, "manage.py", "runserver", "--noreload", f"127.0.0.1:{self.port}"]


class Flask(PythonProject):
    csrf_status = 400
    files = {
        "app.py": """
from flask import Flask, request
from flask_wtf import CSRFProtect

app = Flask(__name__)
app.secret_key = "test"
CSRFProtect(app)
app.post("/form")(lambda: request.json)
ADDITION"""
    }

    def command(self):
        return [sys.executable, "-m", "flask", "run", f"--port={self.port}"]


class FastAPI(PythonProject):
    files = {
        "main.py": """
from fastapi import FastAPI

app = FastAPI()

@app.post("/form")
def form(data: dict):
    return data
ADDITION"""
    }

    def command(self):
        return [sys.executable, "-m", "uvicorn", "main:app", f"--port={self.port}"]


class Express(Project):
    installs = ("npm install standardwebhooks", "npm install standardwebhooks@^1.4.2")
    files = {
        "package.json": '{"type": "module"}',
        "app.js": """
import express from "express";

const app = express();
ADDITION
app.use(express.json());
app.post("/form", (request, response) => response.json(request.body));
app.listen(process.env.PORT, "127.0.0.1");""",
    }

    def create(self):
        (self.folder / "node_modules").symlink_to(toolchains.require_node_modules())

    def command(self):
        return ["node", "app.js"]


class Next(Project):
    installs = Express.installs
    files = {
        "app/form/route.js": "export const POST = async (request) => Response.json(await request.json());"
    }
    program = ("node", "node_modules/next/dist/bin/next")

    def create(self):
        # Next.js does not follow a link that leaves the project.
        shutil.copytree(toolchains.require_next(), self.folder, symlinks=True, dirs_exist_ok=True)

    def build(self):
        run(self.folder, *self.program, "build")

    def command(self):
        return [*self.program, "start", "--hostname=127.0.0.1"]


class Go(Project):
    installs = ("go get github.com/standard-webhooks/standard-webhooks/libraries/go",)
    files = {
        "main.go": """
package main

import (
	"net/http"
	"os"
)

func main() {
	http.HandleFunc("/form", func(http.ResponseWriter, *http.Request) {})
	ADDITION
	panic(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}"""
    }

    def create(self):
        require("go")
        run(self.folder, "go", "mod", "init", "example.com/shop")

    def build(self):
        for title, code in self.blocks:
            if title == "Install":
                run(self.folder, *code.split())
        run(self.folder, "go", "build")

    def command(self):
        return ["./shop"]


class SpringBoot(Project):
    csrf_status = 401
    sources = "src/main/java/com/example/demo"
    files = {
        "pom.xml": """<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.springframework.boot</groupId>
    <artifactId>spring-boot-starter-parent</artifactId>
    <version>4.2.0</version>
  </parent>
  <groupId>com.example</groupId>
  <artifactId>demo</artifactId>
  <dependencies>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-webmvc</artifactId>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-security</artifactId>
    </dependency>
  </dependencies>
</project>""",
        f"{sources}/Demo.java": """
package com.example.demo;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.web.bind.annotation.*;

@SpringBootApplication
@RestController
public class Demo {
    public static void main(String[] args) {
        SpringApplication.run(Demo.class, args);
    }

    @PostMapping("/form")
    void form(@RequestBody Object data) {}
}""",
    }

    def create(self):
        require("javac", "mvn")

    def build(self):
        repository = f"-Dmaven.repo.local={TOOLS / 'maven'}"
        run(
            self.folder,
            "mvn",
            "--batch-mode",
            "--quiet",
            repository,
            "compile",
            "dependency:copy-dependencies",
        )

    def command(self):
        address = ("--server.address=127.0.0.1", f"--server.port={self.port}")
        return ["java", "-cp", "target/classes:target/dependency/*", "com.example.demo.Demo", *address]


class PHP(Project):
    files = {"form/index.php": "<?php json_decode(file_get_contents('php://input'));"}

    def create(self):
        require("php")

    def command(self):
        return ["php", "-S", f"127.0.0.1:{self.port}"]


class Rails(Project):
    csrf_status = 422
    files = {
        # The generated list has development tools that Debian's Rails does not install.
        "Gemfile": 'gem "railties"\ngem "activemodel"\ngem "puma"',
        "config/routes.rb": """
Rails.application.routes.draw do
  post "/form", to: "forms#create"
  ADDITION
end""",
        "app/controllers/forms_controller.rb": """
class FormsController < ApplicationController
  def create = head(:ok)
end""",
    }

    def create(self):
        toolchains.require_rails()
        skipped = ("bundle", "git", "active-record", "sprockets", "javascript", "listen", "test")
        run(self.folder, "rails", "new", ".", "--minimal", *(f"--skip-{name}" for name in skipped))

    def command(self):
        return ["ruby", "bin/rails", "server", "--binding=127.0.0.1"]


class AspNetCore(Project):
    csrf_status = 400
    files = {
        "Program.cs": """
var builder = WebApplication.CreateBuilder(args);
builder.Services.AddAntiforgery();
var app = builder.Build();
app.UseAntiforgery();
app.MapPost("/form", (IFormCollection form) => "");
ADDITION
app.Run();"""
    }

    def create(self):
        toolchains.create_dotnet_project(self.folder, "web")

    def build(self):
        self.program = toolchains.build_dotnet_project(self.folder)

    def command(self):
        return [*self.program, f"--urls=http://127.0.0.1:{self.port}"]


PROJECTS = {
    "Django": Django,
    "Flask": Flask,
    "FastAPI": FastAPI,
    "Express": Express,
    "Next.js": Next,
    "Go": Go,
    "Spring Boot": SpringBoot,
    "PHP": PHP,
    "Rails": Rails,
    "ASP.NET Core": AspNetCore,
}
