"""Follow docs/howto/integrate.md in a new project, with the code and the commands that the page shows."""

import os
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from configparser import ConfigParser
from contextlib import ExitStack, nullcontext
from pathlib import Path

import pytest
import redis
import yaml
from standardwebhooks import Webhook

from scripts.servers.processes import wait_until
from scripts.services import Redis
from tests.support import laptops
from tests.support.manual import find_example, read_examples
from tests.support.net.receiver import Receiver

from .clients import Client
from .host import ROOT, TIMEOUT, WSGI, CommandFailed, Host, Process, locked_versions, run, started, uv

pytestmark = [pytest.mark.hosts, pytest.mark.once]

PAGE = (ROOT / "docs/howto/integrate.md").read_text("utf-8")
BLOCKS = [
    (example.language, example.source)
    for page in ("howto/integrate.md", "howto/celery.md")
    for example in read_examples(page)
]
COMMANDS = [line for language, code in BLOCKS if language == "sh" for line in code.splitlines()]
# The first line of an example names its file, and sometimes a condition: "# config/settings.py, with Celery".
FILE_COMMENT = re.compile(r"\{?# (?P<path>[\w/]+\.\w+)(?:, (?P<condition>[\w ]+))?")
CREATE_CUSTOMER, PAY_ORDER, ROLL_BACK = (
    code for language, code in BLOCKS if language != "sh" and not FILE_COMMENT.match(code)
)
PORTAL = re.findall(r"<http://localhost:8000(/.+?)>", PAGE)[0]
[(USERNAME, PASSWORD)] = re.findall(r'create_user\("(.+?)", password="(.+?)"\)', CREATE_CUSTOMER)

# What the page expects a project to have already, apart from the models.
EXISTING_SITE = {
    "config/settings.py": 'INSTALLED_APPS += ["shop"]\nTEMPLATES[0]["DIRS"] = [BASE_DIR / "templates"]\n',
    "config/urls.py": (
        "from django.contrib.auth.views import LoginView\n"
        'urlpatterns += [path("accounts/login/", LoginView.as_view())]\n'
    ),
    "templates/site_base.html": (
        "<title>{% block title %}{% endblock %}</title>{% block head %}{% endblock %}"
        '<header style="color: teal">Our own header</header>{% block main %}{% endblock %}'
    ),
    "templates/registration/login.html": '<form method="post">{% csrf_token %}{{ form }}</form>',
}
EXISTING_PRODUCTION = {
    "config/settings.py": (
        'DEBUG = False\nALLOWED_HOSTS = ["www.example.com"]\nSTATIC_ROOT = "static"\n'
        'MAILERS = {"default": {"BACKEND": "django.core.mail.backends.smtp.EmailBackend", '
        '"OPTIONS": {"host": "127.0.0.1"}}}\n'
    ),
}
EXISTING_CELERY = {
    "config/__init__.py": "from .celery import app as celery_app\n",
    "config/celery.py": (
        "from celery import Celery\n"
        'app = Celery("config")\n'
        'app.config_from_object("django.conf:settings", namespace="CELERY")\n'
    ),
}


class NewProject(Host):
    """A project that starts as an empty directory."""

    def copy_project(self, name: str) -> None:
        """Copy nothing, because `startproject` creates the files."""

    def append(self, files: dict[str, str]) -> None:
        for name, code in files.items():
            path = self.folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("a") as file:
                file.write(f"\n{code}")

    def add_examples(self, condition: str | None = None) -> None:
        for _, code in BLOCKS:
            comment = FILE_COMMENT.match(code)
            if comment and comment["condition"] == condition:
                self.append({comment["path"]: code})

    def run_command(self, text: str, **environment: str) -> str:
        """Run the page's command that contains `text`, and return its output and its warnings."""
        variables = self.environment | environment
        variables["PATH"] = f"{self.python.parent}:{variables['PATH']}"
        return run("sh", "-c", f"{find_command(text)} 2>&1", cwd=self.folder, env=variables)

    def start_command(self, stack: ExitStack, text: str, options: str = "") -> Process:
        """Start the page's long-running command that contains `text`."""
        arguments = find_command(text).replace("python manage.py", "manage")
        return stack.enter_context(Process(self, f"{arguments} {options}"))


def find_command(text: str) -> str:
    [command] = {command for command in COMMANDS if text in command}
    return command


@pytest.fixture(scope="module")
def project(wheel: Path, stack: ExitStack) -> NewProject:
    project = NewProject("guide", stack)
    extras = re.findall(r"\[(.+)\]", find_command("pip install"))[0].split(",")
    project.install(wheel, "gunicorn", extras=extras, pins=locked_versions())
    project.manage("startproject", "config", ".", DJANGO_SETTINGS_MODULE="")
    project.manage("startapp", "shop")
    project.append(EXISTING_SITE)
    project.add_examples()
    # The page links to these two steps.
    find_example("howto/portal-layout.md", "portal/layout.html").write(project.folder)
    project.append({"config/settings.py": find_example("howto/portal-layout.md", "unsafe-inline").source})
    project.manage("makemigrations", "shop")
    assert re.findall(r"\w+\.[EW]\d+", project.run_command("migrate")) == ["webhooks_app.W001"]
    project.shell(CREATE_CUSTOMER)
    return project


@pytest.fixture(autouse=True)
def restore_configuration(project: NewProject) -> Iterator[None]:
    files = {path: path.read_text() for path in project.folder.glob("*/*.py")}
    yield
    for path, code in files.items():
        path.write_text(code)


@pytest.fixture
def servers(project: NewProject) -> Iterator[ExitStack]:
    """Start the site. The test's other servers are stopped with it."""
    with ExitStack() as servers:
        project.web = project.start_command(servers, "runserver", "--noreload {port}")
        yield servers


def log_in(project: NewProject, username: str = USERNAME) -> Client:
    """Open the portal, and log in on the page that it redirects to."""
    client = Client(project)
    del client.headers["Connection"]  # runserver would close the connection without announcing it.
    login_page = client.get(PORTAL, expect=302).headers["Location"]
    assert client.submit(login_page, {"username": username, "password": PASSWORD}).url.endswith(PORTAL)
    return client


def log_in_staff(project: NewProject, username: str = "staff") -> Client:
    staff = Client(project)
    del staff.headers["Connection"]
    staff.submit("/admin/login/", {"username": username, "password": PASSWORD, "next": "/admin/"})
    return staff


def add_endpoint(customer: Client, url: str) -> str:
    """Add an endpoint in the portal, and return its signing secret."""
    assert 'value="order.*"' in customer.get(f"{PORTAL}add/").text
    page = customer.submit(f"{PORTAL}add/", {"url": url, "events": "order.*"})
    return re.findall(r"whsec_[\w+/=]{20,}", page.text)[0]


def pay_order(project: NewProject, account_name: str = "Acme") -> None:
    """Pay one order, and roll another back."""
    select_account = f"account = Account.objects.get(name={account_name!r})"
    project.shell(f"from shop.models import Account\n{select_account}\n{PAY_ORDER}\n{ROLL_BACK}")


def has_swept(project: NewProject) -> bool:
    code = "from webhooks_app.ops.doctor.flow import check_sweep\nprint(next(check_sweep()).level.name)"
    return project.shell(code) == "OK"


def assert_order_events_arrive(project: NewProject, receiver: Receiver, secret: str) -> None:
    project.wait_for(lambda: len(receiver.at("orders")) >= 3)
    events = [Webhook(secret).verify(post.body, post.headers) for post in receiver.at("orders")]
    events.sort(key=lambda event: event["sequence"])
    assert [(event["type"], event["data"]["total"], event["data"]["is_paid"]) for event in events] == [
        ("order.created", "49.90", False),
        ("order.updated", "49.90", True),
        ("order.paid", "49.90", True),
    ]
    assert "Traceback" not in project.logs()


def test_page_can_be_read_in_one_sitting():
    assert len(PAGE.split()) <= 2500


def test_sqlite_settings_keep_the_projects_options():
    options = {"timeout": 20, "init_command": "PRAGMA synchronous=NORMAL"}
    names = {"WEBHOOKS": {}, "DATABASES": {"default": {"OPTIONS": options}}}
    find_example("howto/integrate.md", "journal_mode").run(names)
    assert names["DATABASES"]["default"]["OPTIONS"] == {
        "timeout": 20,
        "init_command": "PRAGMA journal_mode=WAL;PRAGMA synchronous=NORMAL",
        "transaction_mode": "IMMEDIATE",
    }


def test_test_on_the_page_passes(project: NewProject):
    assert re.search(r"Ran 1 test .*\s+OK", project.run_command("manage.py test"))


def test_first_example_of_the_readme_replaces_the_function_on_the_page(project: NewProject):
    (project.folder / "shop/payments.py").write_text(find_example("../README.md", "def mark_paid").source)
    output = project.shell(
        "from shop.models import Account\n"
        "from webhooks_app.testing import captured_events\n"
        "account = Account.objects.get(name='Acme')\n"
        f"with captured_events() as events:\n    exec({PAY_ORDER!r})\n"
        "print(events[-1].type, events[-1].tenant == str(account.pk))"
    )
    assert output == "order.paid True"


def test_test_on_the_page_finds_a_missing_transaction(project: NewProject):
    payments = project.folder / "shop/payments.py"
    payments.write_text(payments.read_text().replace("with transaction.atomic():", "if True:"))
    with pytest.raises(CommandFailed, match="Only the transaction of the test was open"):
        project.run_command("manage.py test")


def test_api_accepts_the_sites_tokens_and_api_keys(project: NewProject):
    project.append({"config/settings.py": 'INSTALLED_APPS += ["rest_framework.authtoken"]'})
    project.add_examples("with tokens")
    project.run_command("migrate")
    key = re.findall(r"\S{30,}", project.manage("webhooks_apikey", "create", "--scope", "tenant:1"))[0]
    statuses = project.shell(
        "from django.contrib.auth.models import User\n"
        "from django.test import Client\n"
        "from rest_framework.authtoken.models import Token\n"
        f"token = Token.objects.create(user=User.objects.get(username={USERNAME!r}))\n"
        "def get(account, header, path='api/v1/webhooks'):\n"
        "    headers = {'Authorization': header, 'Host': 'localhost'}\n"
        "    return Client().get(f'/accounts/{account}/{path}', headers=headers).status_code\n"
        f"print(get(1, f'Bearer {{token}}'), get(1, 'Bearer {key}'))\n"
        "print(get(2, f'Bearer {token}'), get(1, 'Bearer wrong'), get(1, 'Bearer wrong', 'webhooks/'))"
    )
    assert statuses.split() == ["200", "200", "401", "401", "302"]


def test_customer_receives_verified_webhooks(project: NewProject, servers: ExitStack):
    project.worker = project.start_command(servers, "webhooks_run")
    local_receiver = project.start_command(servers, "webhooks_receiver", "--port {port}")
    receiver = servers.enter_context(Receiver())
    customer = log_in(project)
    home = customer.get(PORTAL)
    assert "Our own header" in home.text
    assert "Acme" in home.text
    assert re.search(r"style-src [^;]*'unsafe-inline'", home.headers["Content-Security-Policy"])
    assert "Order paid" in customer.get(f"{PORTAL}events/").text
    add_endpoint(customer, f"http://localhost:{local_receiver.port}/")
    secret = add_endpoint(customer, f"{receiver.origin}/orders")

    project.shell("from shop.models import Account; Account.objects.create(name='Other')")
    pay_order(project, "Other")
    pay_order(project)

    assert_order_events_arrive(project, receiver, secret)
    project.wait_for(lambda: local_receiver.log.read_text().count("204 Signature verified") == 3)
    assert "order.paid" in customer.get(f"{PORTAL}deliveries/").text


def test_events_are_retried_after_the_receiver_returns(project: NewProject, servers: ExitStack):
    project.shell(CREATE_CUSTOMER.replace(USERNAME, "owner").replace('name="Acme"', 'pk=60, name="Dune"'))
    project.worker = project.start_command(servers, "webhooks_run")
    receiver = project.start_command(servers, "webhooks_receiver", "--port {port}")
    project.shell(
        "from webhooks_app import create_endpoint\n"
        f"create_endpoint('http://localhost:{receiver.port}/', ['order.*'], tenant=60)"
    )
    count_attempts = (
        "from webhooks_app.models import Attempt\n"
        "print(Attempt.objects.filter(endpoint__tenant_id='60').count())"
    )

    receiver.kill()
    pay_order(project, "Dune")
    project.wait_for(lambda: int(project.shell(count_attempts)) >= 3)
    receiver.start()

    # On a busy machine, the first retries can fail too, because the receiver is still starting. The next ones
    # follow two minutes later.
    project.wait_for(lambda: receiver.log.read_text().count("204 Signature verified") == 3, seconds=300)
    project.wait_for(lambda: project.shell(count_attempts.replace("'60'", "'60', http_status=204")) == "3")


def test_user_has_a_role_in_each_account(project: NewProject, servers: ExitStack):
    project.shell(
        CREATE_CUSTOMER.replace(USERNAME, "member").replace('name="Acme"', 'pk=70, name="Birch"')
        + "Membership.objects.create(user=user, account_id=1)\n"
        "Account.objects.create(pk=71, name='Cedar')\n"
        "from webhooks_app import create_portal_link\n"
        "assert create_portal_link(account).url.startswith('/accounts/70/webhooks/enter/')"
    )
    member = log_in(project, "member")
    assert "Birch" in member.get("/accounts/70/webhooks/add/").text
    assert "Acme" in member.get(PORTAL).text
    member.get(f"{PORTAL}add/", expect=403)
    member.get("/accounts/71/webhooks/", expect=403)
    project.shell("from shop.models import Membership; Membership.objects.filter(is_admin=False).delete()")
    member.get(PORTAL, expect=403)


def test_staff_find_the_customer_by_name_and_its_admins_get_emails(project: NewProject, servers: ExitStack):
    project.shell(
        "from django.contrib.auth.models import User\n"
        f"User.objects.create_superuser('staff', password={PASSWORD!r})\n"
        f"User.objects.filter(username={USERNAME!r}).update(email='it@example.com')\n"
        "from shop.models import Account\n"
        "from webhooks_app import create_endpoint\n"
        "from webhooks_app.notifications.messages import load_contact\n"
        "account = Account.objects.get(name='Acme')\n"
        "endpoint, _ = create_endpoint('http://localhost:9000/', ['invoice.*'], tenant=account)\n"
        "assert load_contact(endpoint).emails == ['it@example.com']"
    )
    page = log_in_staff(project).get("/admin/webhooks_app/endpoint/customer/?q=acm")
    assert re.search(r">\s*Acme\s*</a>", page.text)


def test_production_settings_pass_the_checks(project: NewProject):
    project.append(EXISTING_PRODUCTION)
    project.add_examples("in production")
    with pytest.raises(CommandFailed, match=r"webhooks_app\.E002"):
        project.run_command("check --deploy")

    key = project.run_command("openssl").strip()
    report = project.run_command("check --deploy", WEBHOOKS_MASTER_KEY=key)
    assert set(re.findall(r"\((\w+)\.[EW]\d+\)", report)) == {"security"}, report
    project.run_command("collectstatic", WEBHOOKS_MASTER_KEY=key)
    assert (project.folder / "static/webhooks_app/portal.css").exists()


def test_site_keeps_working_with_mistakes_in_the_production_settings(project: NewProject, monkeypatch):
    project.shell(
        "from django.contrib.auth.models import User\n"
        f"User.objects.create_superuser('manager', password={PASSWORD!r})"
    )
    project.append(EXISTING_PRODUCTION)
    project.add_examples("in production")
    project.append(
        {
            "config/settings.py": 'ALLOWED_HOSTS += ["127.0.0.1"]\n'
            'WEBHOOKS |= {"ALERT_EMAILS": ["Ops <ops@example.com>"], "SENDER_THREADS": "8"}\n',
            "shop/admin.py": "from .models import Order\nadmin.site.register(Order)\n",
        }
    )
    monkeypatch.setitem(project.environment, "WEBHOOKS_MASTER_KEY", project.run_command("openssl").strip())
    monkeypatch.setitem(project.environment, "WEBHOOKS_HEARTBEAT_URL", "http://monitor.example/push")
    mistakes = ("HEARTBEAT_SECRET_URL", "ALERT_EMAILS", "SENDER_THREADS")

    with Process(project, WSGI) as project.web:
        staff = log_in_staff(project, "manager")
        staff.submit("/admin/shop/order/add/", {"account": "1", "total": "77.00"})
        assert "Order object" in staff.get("/admin/shop/order/").text
        staff.get("/admin/")
        staff.get("/admin/webhooks_app/outboxentry/")
        log = project.web.log.read_text()

    assert [log.count(f'WEBHOOKS["{name}"]') for name in mistakes] == [1, 1, 1], log
    pending = project.shell(
        "from webhooks_app.models import OutboxEntry\n"
        "entries = OutboxEntry.objects.filter(dispatched_at=None)\n"
        "print([entry.type for entry in entries if b'77.00' in bytes(entry.body)])\n"
        "entries.delete()  # They must not reach the endpoints of other tests."
    )
    assert pending == "['order.created']"
    for command in (["check"], ["webhooks_run", "--once"], ["webhooks_run", "--once", "--skip-checks"]):
        with pytest.raises(CommandFailed, match="ALERT_EMAILS"):
            project.manage(*command)


def read_service_sample(project: NewProject, text: str, page: str = "production") -> str:
    """Return a sample of a page on deployment, with the project's folder in place of its paths."""
    source = find_example(f"howto/{page}.md", text).source
    return re.sub("/(srv|etc)/shop|/run(?=/webhooks)", str(project.folder), source)


def read_variables(path: str) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)=(.*)", Path(path).read_text(), re.M))


def translate_unit(project: NewProject) -> tuple[str, dict[str, str], list[str]]:
    unit = ConfigParser()
    unit.read_string(read_service_sample(project, "ExecStart"))
    service = unit["Service"]
    command = f"cd {service['WorkingDirectory']} && exec {service['ExecStart']}"
    return command, read_variables(service["EnvironmentFile"]), []


def read_pod(project: NewProject) -> dict:
    return yaml.safe_load(read_service_sample(project, "livenessProbe", "hosting"))["spec"]["template"][
        "spec"
    ]


def translate_pod(project: NewProject) -> tuple[str, dict[str, str], list[str]]:
    [container] = read_pod(project)["containers"]
    [(name, path)] = re.findall(
        r"generic (\w+) --from-env-file=(.+)", read_service_sample(project, "kubectl", "hosting")
    )
    assert container["envFrom"] == [{"secretRef": {"name": name}}]
    Path(container["volumeMounts"][0]["mountPath"]).mkdir(exist_ok=True)
    variables = read_variables(path) | {item["name"]: item["value"] for item in container["env"]}
    variables["PATH"] = str(project.python.parent)
    command = f"cd {project.folder} && exec {shlex.join(container['command'])}"
    return command, variables, container["livenessProbe"]["exec"]["command"]


def translate_cron_job(project: NewProject) -> tuple[str, dict[str, str], list[str]]:
    return read_service_sample(project, "* * *", "hosting").removeprefix("* * * * * "), {}, []


@pytest.mark.parametrize("translate", [translate_unit, translate_pod, translate_cron_job])
def test_service_sample_starts_a_production_worker(project: NewProject, translate, monkeypatch):
    """The worker gets only the variables that the sample gives it."""
    key = project.run_command("openssl").strip()
    variables = read_service_sample(project, "MASTER_KEY").replace("your-master-key", key)
    (project.folder / "webhooks.env").write_text(variables)
    monkeypatch.setitem(project.environment, "WEBHOOKS_MASTER_KEY", key)
    project.append(EXISTING_PRODUCTION)
    project.append({"config/settings.py": f'DATABASES["default"]["NAME"] = "{translate.__name__}.db"'})
    project.add_examples("in production")
    project.run_command("migrate")
    command, variables, probe = translate(project)
    with subprocess.Popen(["/bin/sh", "-c", command], env=variables, cwd="/") as worker:
        try:
            assert wait_until(lambda: worker.poll() or has_swept(project), seconds=TIMEOUT)
            if probe:
                run(*probe, cwd=project.folder, env=variables)
        finally:
            if "exec" in command:
                worker.terminate()
    assert worker.returncode == 0


@pytest.mark.parametrize(
    ("database", "key", "reason"),
    [
        ("ready.db", "right", None),
        ("ready.db", "", "E002"),
        ("ready.db", "B" * 43 + "=", "cannot be decrypted"),
        ("empty.db", "right", "migrations are missing"),
        ("missing/ready.db", "right", "database"),
    ],
)
def test_pod_of_a_broken_release_does_not_start(project: NewProject, database, key, reason):
    right_key = "A" * 43 + "="
    project.append({"config/settings.py": 'import os\nDATABASES["default"]["NAME"] = os.environ["NAME"]'})
    if not (project.folder / "ready.db").exists():
        project.append({"config/settings.py": f'WEBHOOKS["MASTER_KEYS"] = [{right_key!r}]'})
        project.manage("migrate", NAME="ready.db")
        code = "import webhooks_app; webhooks_app.create_endpoint('http://localhost/', ['*'], tenant=1)"
        project.manage("shell", "--command", code, NAME="ready.db")
    project.append(EXISTING_PRODUCTION)
    project.add_examples("in production")
    pod = read_pod(project)
    [check] = pod["initContainers"]
    assert check["envFrom"] == pod["containers"][0]["envFrom"]
    variables = {"NAME": database, "WEBHOOKS_MASTER_KEY": key.replace("right", right_key)}
    with pytest.raises(CommandFailed, match=reason) if reason else nullcontext():
        project.manage(*check["command"][2:], **variables)


def test_manifest_matches_the_schema_of_kubernetes(project: NewProject):
    manifest = project.folder / "deployment.yaml"
    manifest.write_text(find_example("howto/hosting.md", "livenessProbe").source)
    validate = ("tool", "run", "kubernetes-validate", "--strict", manifest)
    assert "passed" in uv(*validate, cwd=project.folder)
    manifest.write_text(manifest.read_text().replace("startupProbe", "startProbe"))
    with pytest.raises(CommandFailed, match="startProbe"):
        uv(*validate, cwd=project.folder)


def test_logging_example_writes_errors_to_stderr(project: NewProject):
    project.append(EXISTING_PRODUCTION)
    request = "from django.test import Client; Client().get('/')"
    command = [project.python, "manage.py", "shell", "--command", request]

    def read_log():
        return subprocess.run(
            command, cwd=project.folder, env=project.environment, capture_output=True
        ).stderr

    assert b"HTTP_HOST" not in read_log()
    project.append({"config/settings.py": find_example("howto/hosting.md", "LOGGING").source})
    assert b"HTTP_HOST" in read_log()


def test_celery_replaces_the_worker(project: NewProject, servers: ExitStack):
    broker = servers.enter_context(started(Redis))
    project.append(EXISTING_CELERY | {"config/settings.py": f"CELERY_BROKER_URL = {broker.url!r}\n"})
    project.add_examples("with Celery")
    assert re.findall(r"\w+\.[EW]\d+", project.run_command("migrate")) == ["webhooks_app.W001"]
    project.worker = project.start_command(servers, "-c 2")
    beat = project.start_command(servers, "config beat", "--loglevel info")
    receiver = servers.enter_context(Receiver())
    secret = add_endpoint(log_in(project), f"{receiver.origin}/orders")
    pay_order(project)
    assert_order_events_arrive(project, receiver, secret)
    project.wait_for(lambda: "Sending due task webhooks-tick" in beat.log.read_text())


@pytest.fixture(params=laptops.PLATFORMS)
def laptop(request, project: NewProject, monkeypatch) -> NewProject:
    """Imitate another operating system, and start with a new database."""
    variables = laptops.build_environment(request.param, project.environment["PYTHONPATH"])
    monkeypatch.setattr(project, "environment", project.environment | variables)
    project.append({"config/settings.py": f'DATABASES["default"]["NAME"] = BASE_DIR / "{request.param}.db"'})
    assert re.findall(r"\w+\.[EW]\d+", project.run_command("migrate")) == ["webhooks_app.W001"]
    project.shell(
        f"{CREATE_CUSTOMER}get_user_model().objects.create_superuser('staff', password={PASSWORD!r})"
    )
    return project


def test_development_steps_work_on_a_laptop(laptop: NewProject, servers: ExitStack):
    assert re.search(r"Ran 1 test .*\s+OK", laptop.run_command("manage.py test"))
    laptop.worker = laptop.start_command(servers, "webhooks_run")
    local_receiver = laptop.start_command(servers, "webhooks_receiver", "--port {port}")
    customer = log_in(laptop)
    add_endpoint(customer, f"http://localhost:{local_receiver.port}/")
    pay_order(laptop)
    laptop.wait_for(lambda: local_receiver.log.read_text().count("204 Signature verified") == 3)
    assert "order.paid" in customer.get(f"{PORTAL}deliveries/").text
    assert "No endpoints are failing" in log_in_staff(laptop).get("/admin/webhooks_app/").text
    # The doctor fails until the worker's first sweep, a few seconds after it starts.
    laptop.wait_for(lambda: has_swept(laptop))
    assert re.search(r"transport\W+requests\n", laptop.manage("webhooks_doctor"))
    os.kill(laptop.worker.pid, signal.SIGINT)
    laptop.wait_for(lambda: not laptop.worker.running)
    assert "Traceback" not in laptop.logs()

    # The README's inline queue, with a reused broker connection and text that Windows-1252 lacks.
    broker = servers.enter_context(started(Redis))
    consumer = servers.enter_context(redis.Redis("127.0.0.1", broker.port))
    consumer.xgroup_create("orders", "shipping", mkstream=True)
    laptop.append({"config/settings.py": 'WEBHOOKS |= {"QUEUE": "inline", "DESTINATIONS": ["redis"]}'})
    laptop.shell(
        "from django.db import transaction\n"
        "from webhooks_app import create_endpoint, emit\n"
        f"create_endpoint('redis://localhost:{broker.port}/orders', ['order.*'], tenant=1)\n"
        "for _ in range(4):\n"
        "    with transaction.atomic():\n"
        "        emit('order.noted', {'note': '東京 🎉'}, tenant=1)"
    )
    assert local_receiver.log.read_text().count("204 Signature verified") == 7
    assert consumer.xlen("orders") == 4
