"""The steps of the project: it changes rows, emits and cancels events, erases data and prunes.

A step returns False if it is not possible at the moment.
"""

from itertools import count, cycle

from tests.combinations.book import PENDING
from tests.combinations.customers import (
    BROADCAST_TYPE,
    OUTBOX_BY_TENANT,
    REMINDER_TYPE,
    RETENTION,
    SLOT,
    build_guest_hook,
)
from tests.testapp.models import Customer, Order
from tests.week.customers import OUTBOXES
from webhooks_app import broadcast, cancel_event, emit, remove_tenant, tasks
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.retention.erase import erase
from webhooks_app.core.ids import broadcast_event_id

# The people whose data the events contain.
IDENTITIES = ("user-1", "user-2")
MAX_ORDERS = 3
# The events that can follow each other at an account. Only `account.created` undoes `account.deleted`.
ACCOUNT_HISTORIES = (
    ("deleted", "refund_issued"),
    ("updated", "updated"),
    ("updated", "cancelled"),
    ("updated", "deleted"),
    ("deleted", "created"),
)
# The longest delay leaves less time than the retries need.
DELAYS = (0.5 * SLOT, 2.5 * SLOT, 30.5 * SLOT, (RETENTION // SLOT - 1.5) * SLOT)
REJECTED_SHARE = 0.15


class Shop:
    def __init__(self, installation, ledger, random):
        self._installation = installation
        self._ledger = ledger
        self._random = random
        self._numbers = count()
        self._histories = cycle(ACCOUNT_HISTORIES)
        self._outboxes = {}
        self._customers = {}
        self._deleted_order_ids = {}
        self._reminders = {}
        for tenant, outbox in OUTBOX_BY_TENANT.items():
            self._add_tenant(tenant, outbox)
        self._add_guest()

    def _add_tenant(self, tenant, outbox):
        self._outboxes[tenant] = outbox
        self._customers[tenant] = [Customer.objects.using(outbox).create(name=tenant) for _ in range(2)]

    def _add_guest(self):
        number = next(self._numbers)
        self._guest = f"guest{number}"
        self._add_tenant(self._guest, self._random.choice(OUTBOXES))
        hook = build_guest_hook(self._guest)
        self._installation.create_endpoint(hook)
        self._ledger.add_book(hook)
        self._remind(self._guest, DELAYS[0], rejected_share=1)

    def _choose_tenant(self):
        return self._random.choice(list(self._outboxes))

    def _record(self, event_id, event_type, tenant, *, rejected_share=REJECTED_SHARE, **details):
        """Enter an event in the ledger, and decide which receivers reject it."""
        event = self._ledger.emit(event_id, event_type, tenant, **details)
        for name, book in self._ledger.books.items():
            if book.can_reject(event) and self._random.random() < rejected_share:
                self._installation.receiver.rejected.add((name, event_id))
        return event

    def _emit(self, event_type, tenant, **arguments):
        outbox = self._outboxes[tenant]
        with self._installation.commit(outbox):
            return emit(event_type, {}, tenant=tenant, using=outbox, **arguments).id

    def change_orders(self):
        """Create, update and delete rows of the connected model that have the same owner."""
        customer = self._random.choice(self._customers[self._choose_tenant()])
        for _ in range(self._random.randint(2, 4)):
            self._change_order(customer)

    def _change_order(self, customer):
        outbox = self._outboxes[customer.name]
        orders = list(Order.objects.using(outbox).filter(customer=customer).order_by("pk"))
        index = self._random.randrange(MAX_ORDERS)
        action = self._random.choice(("updated", "updated", "deleted")) if index < len(orders) else "created"
        with self._installation.commit(outbox) as event_ids:
            if action == "created":  # A deleted row comes back with its primary key.
                pk = self._deleted_order_ids.pop((outbox, customer.pk), None)
                order = Order.objects.using(outbox).create(pk=pk, customer=customer, number=IDENTITIES[0])
            else:
                order = orders[index]
            row = f"{customer.name} order {order.pk}"
            if action == "updated":
                order.total += 1
                order.save()
            elif action == "deleted":
                self._deleted_order_ids[outbox, customer.pk] = order.pk
                order.delete()
        (event_id,) = event_ids
        group = f"{customer.name} customer {customer.pk}"
        self._record(event_id, f"order.{action}", customer.name, row=row, group=group, identity=order.number)

    def change_customer(self):
        """Emit events that have only an owner, which is then the object that they are about."""
        customer = self._random.choice(self._customers[self._choose_tenant()])
        row = f"{customer.name} customer {customer.pk}"
        for _ in range(2):
            event_id = self._emit("customer.updated", customer.name, owner=customer)
            self._record(event_id, "customer.updated", customer.name, row=row, group=row)

    def change_account(self):
        """Emit two events that have a subject. Receivers often reject the first, which then comes late."""
        tenant = self._choose_tenant()
        identity = self._random.choice(IDENTITIES)
        row = f"{tenant} account {identity}"
        first, second = next(self._histories)
        for action, rejected_share in ((first, 0.8), (second, 0)):
            event_type = f"account.{action}"
            event_id = self._emit(event_type, tenant, subject=f"account/{identity}", identity=identity)
            self._record(
                event_id,
                event_type,
                tenant,
                rejected_share=rejected_share,
                row=row,
                group=row,
                identity=identity,
            )

    def delay(self):
        """Emit reminders, which never supersede each other. The guest always has one that is waiting."""
        tenant = self._choose_tenant()
        self._remind(self._guest, DELAYS[-1], rejected_share=0)
        for delay in self._random.sample(DELAYS, 2):
            self._remind(tenant, delay, rejected_share=0.4)

    def _remind(self, tenant, delay, *, rejected_share):
        identity = self._random.choice(IDENTITIES)
        row = f"{tenant} account {identity}"
        details = {"identity": identity, "deliver_at": self._ledger.now + delay}
        event_id = self._emit(REMINDER_TYPE, tenant, subject=f"account/{identity}", **details)
        event = self._record(
            event_id, REMINDER_TYPE, tenant, rejected_share=rejected_share, row=row, group=row, **details
        )
        self._reminders[event] = self._outboxes[tenant]

    def cancel_event(self):
        waiting = [
            event
            for event in self._reminders
            if event.deliver_at > self._ledger.now and not event.is_withdrawn
        ]
        if not waiting:
            return False
        event = self._random.choice(waiting[-3:])
        assert self._cancel(event), f"{event} could not be canceled."
        self._ledger.cancellations.append(event)
        return True

    def cancel_too_late(self):
        """Try to cancel every event that is past its time. Some have been erased or pruned."""
        late = [event for event in self._reminders if event.deliver_at < self._ledger.now]
        for event in late:
            if not event.is_withdrawn and event not in self._ledger.cancellations:
                assert not self._cancel(event), f"{event} was canceled after its time."
        return bool(late)

    def _cancel(self, event):
        outbox = self._reminders[event]
        with self._installation.commit(outbox):
            return cancel_event(event.id, tenant=event.tenant, using=outbox, missing_ok=True)

    def broadcast(self):
        """Broadcast from either outbox. Earlier events in an outbox could arrive later, so none may wait."""
        if self._ledger.outbox:
            return False
        outbox = self._random.choice(OUTBOXES)
        with self._installation.commit(outbox):
            job_id = broadcast(BROADCAST_TYPE, {}, using=outbox).job_id
        for tenant in self._outboxes:
            self._record(broadcast_event_id(job_id, tenant), BROADCAST_TYPE, tenant)
        self._ledger.broadcast_job = job_id, len(self._outboxes)
        return True

    def erase(self):
        """Erase the data of a person whose events an endpoint has missed."""
        candidates = [
            entry.event
            for book in self._ledger.books.values()
            for entry in book.select_missed(self._ledger.now)
            if entry.event.identity
        ]
        if not candidates:
            return False
        chosen = self._random.choice(candidates)
        job = erase(operator("command", "tests"), tenant_id=chosen.tenant, identity_id=chosen.identity)
        self._installation.finish_job(job.public_id)
        for event in self._ledger.events:
            if (event.tenant, event.identity) == (chosen.tenant, chosen.identity):
                self._ledger.erase(event)
        return True

    def remove_tenant(self):
        """Remove the guest while the platform's endpoints wait for its events, and add another guest."""
        waiting = self._ledger.books["platform-reminders"].select(PENDING)
        if not any(entry.event.tenant == self._guest for entry in waiting):
            return False
        self._installation.finish_job(remove_tenant(self._guest).job.public_id)
        self._ledger.remove_tenant(self._guest)
        del self._outboxes[self._guest]
        self._add_guest()
        return True

    def prune(self):
        tasks.prune()
        self._ledger.prune()
