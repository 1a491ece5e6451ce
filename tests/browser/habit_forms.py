"""The forms of the portal and the admin that have scripts or act once."""

from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from tests.browser.customer import HOME
from tests.support.pages.admin import list_url, page_url, settings_url, verb_url
from webhooks_app.models import AuditEntry, Delivery, Endpoint

TYPES = ("invoice.paid", "invoice.sent", "order.paid", "order.refunded", "order.sent")
READ_TYPES = "[...document.querySelectorAll('[data-type]:checked')].map((box) => box.value).sort()"
HAS_SELECTION = "Boolean(document.querySelector(':is([data-type], [name=id], [name=permissions]):checked'))"
MAIN_BUTTON = ".wh form[method=post] .wh-main"
ADMIN_BUTTON = ".submit-row [type=submit]"


@dataclass
class Form:
    """A form, and how to fill it in.

    Attributes:
        texts: The text to enter, by selector.
        choices: The checkboxes and radio buttons to click.
        first_step: A button that leads from the page at `path` to the form.
        secret: The beginning of the secret that the response shows once.
        sends: Whether the action is a request to the receiver. Other actions have an audit entry.
        is_repeatable: Whether submitting the form a second time is meant to act again.
    """

    path: str
    button: str = MAIN_BUTTON
    texts: dict = field(default_factory=dict)
    choices: tuple = ()
    first_step: str = ""
    secret: str = ""
    sends: bool = False
    is_repeatable: bool = False

    @property
    def text_field(self):
        return next(iter(self.texts), "")

    def fill(self, tab):
        if self.first_step:
            tab.navigate(lambda: tab.click(self.first_step))
        self._type(tab)
        self._choose(tab)

    def refill(self, tab):
        """Enter the texts again, and the choices if the form shows no selection."""
        self._type(tab)
        if not tab.evaluate(HAS_SELECTION):
            self._choose(tab)

    def _type(self, tab):
        for selector, text in self.texts.items():
            tab.fill(selector, text)

    def _choose(self, tab):
        for selector in self.choices:
            tab.click(selector)

    def read_shown(self, tab):
        return tab.evaluate(READ_TYPES)

    def read_stored(self):
        """Return the event types that the newest endpoint receives, if this form has chosen them."""
        if "#url" not in self.texts and "#description" not in self.texts:
            return []
        patterns = Endpoint.objects.latest("pk").events
        return [name for name in TYPES if any(fnmatchcase(name, pattern) for pattern in patterns)]

    def count_actions(self, receiver):
        return len(receiver.at("acme")) if self.sends else AuditEntry.objects.count()


def box(name):
    return f"[type=checkbox][value='{name}']"


def add(path, button, url, **texts):
    choices = (box("order.*"), box("order.paid"), box("invoice.sent"))
    return Form(path, button, {"#url": url, **texts}, choices, secret="whsec_")


def edit(path, button):
    texts = {"#description": "Changed", "#header_0_name": "X-Api-Key", "#header_0_value": "a secret"}
    return Form(path, button, texts, (box("order.paid"),))


def portal(endpoint, page=""):
    return f"{HOME}{endpoint.public_id}/{page}"


def get_delivery(endpoint):
    return Delivery.objects.filter(endpoint=endpoint).latest("pk")


# Each function gets an endpoint with a failed delivery. Those whose name ends in "token" get a pull endpoint.
FORMS = {
    "add": lambda endpoint: add(f"{HOME}add/", MAIN_BUTTON, f"{endpoint.url}?new"),
    "duplicate": lambda endpoint: Form(
        f"{HOME}add/?copy_of={endpoint.public_id}",
        texts={"#url": f"{endpoint.url}?copy"},
        choices=(box("order.paid"),),
        secret="whsec_",
    ),
    "settings": lambda endpoint: edit(portal(endpoint, "settings/"), "form[action$='settings/'] .wh-main"),
    "rotate secret": lambda endpoint: Form(
        portal(endpoint, "secret/"), texts={"#secret": ""}, choices=("[value='0']",), secret="whsec_"
    ),
    "rotate token": lambda endpoint: Form(
        portal(endpoint, "consumer/?rotate=1"), "form[action$='consumer/'] button", secret="whpull_"
    ),
    "test": lambda endpoint: Form(
        portal(endpoint), "form[action$='/test/'] button", sends=True, is_repeatable=True
    ),
    "resend": lambda endpoint: Form(
        f"{HOME}deliveries/{get_delivery(endpoint).public_id}/", "form[action$='resend/'] button", sends=True
    ),
    "replay selected": lambda endpoint: Form(
        portal(endpoint), "form:has([name=id]) button:not([type=button], [form])", choices=("[name=id]",)
    ),
    "replay period": lambda endpoint: Form(portal(endpoint, "replay/?since=1h"), first_step=MAIN_BUTTON),
    "recover": lambda endpoint: Form(portal(endpoint, "recover/"), "form:has([name=expected]) button"),
    "delete": lambda endpoint: Form(portal(endpoint, "delete/"), "form[action$='delete/'] button"),
    "admin add": lambda endpoint: add(
        f"{list_url('endpoint')}add/", "[name=_save]", f"{endpoint.url}?new", **{"#tenant_id": "acme"}
    ),
    "admin settings": lambda endpoint: Form(
        settings_url(endpoint.pk), "[name=_save]", {"#description": "Changed"}, (box("order.paid"),)
    ),
    "admin rotate secret": lambda endpoint: Form(
        verb_url(endpoint.pk, "rotate-secret"), ADMIN_BUTTON, {"[name=overlap_hours]": "0"}, secret="whsec_"
    ),
    "admin rotate token": lambda endpoint: Form(
        verb_url(endpoint.pk, "rotate-token"), ADMIN_BUTTON, secret="whpull_"
    ),
    "admin API key": lambda endpoint: Form(
        f"{list_url('apikey')}add/",
        ADMIN_BUTTON,
        {"[name=name]": "Reports", "[name=scope]": "tenant", "[name=scope_id]": "acme"},
        ("[name=permissions]",),
        secret=r"key_\w{26}_",
    ),
    "admin portal link": lambda endpoint: Form(
        f"{list_url('endpoint')}portal-link/", texts={"#tenant_id": "acme"}, is_repeatable=True
    ),
    "admin recover": lambda endpoint: Form(verb_url(endpoint.pk, "recover"), ".wh-choices button"),
    "admin test": lambda endpoint: Form(
        page_url("endpoint", endpoint.pk), "form[action$='/test/'] button", sends=True, is_repeatable=True
    ),
}
SETTINGS_FORMS = ("settings", "admin settings")
EDITING_FORMS = (
    *SETTINGS_FORMS,
    "rotate secret",
    "rotate token",
    "admin rotate secret",
    "admin rotate token",
)
