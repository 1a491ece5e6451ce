"""django-money keeps an amount and its currency in two columns, behind one descriptor."""

from django.contrib.admin import ModelAdmin
from django.db.models import F
from djmoney.models.fields import MoneyField
from djmoney.money import Money
from rest_framework.serializers import ModelSerializer

from tests.ecosystem.project.case import Case, Row, load, save


class Account(Row):
    balance = MoneyField(max_digits=10, decimal_places=2, default=0, default_currency="EUR")


def serialize(account):
    class AccountSerializer(ModelSerializer):
        class Meta:
            model = Account
            fields = ["balance", "balance_currency"]

    return {**AccountSerializer(account).data, "amount": str(account.balance.amount)}


def change_the_balance(step):
    account = step("create", lambda: Account.objects.create(balance=Money(10, "EUR")))
    step(
        "add an amount that is rounded",
        lambda: save(account, balance=account.balance + Money("0.999", "EUR")),
    )
    step("change the currency", lambda: save(account, balance=Money(11, "USD")))
    step("save only the amount", lambda: save(account, ["balance"], balance=Money(12, "EUR")))
    step("add in the database", lambda: save(load(Account), balance=F("balance") + Money(1, "USD")))
    step("get_or_create()", lambda: Account.objects.get_or_create(balance=Money(3, "EUR")))


CASES = [
    Case(
        Account,
        serialize,
        [change_the_balance],
        admin=ModelAdmin,
        form={"balance_0": "1.5", "balance_1": "USD"},
    )
]
