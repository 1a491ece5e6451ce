"""The shop's event types, which the portal, the admin and the API documentation list."""

from webhooks_app import event_type

ORDER_EXAMPLE = {"order": 4711, "item": "Desk lamp", "total": "129.90"}

event_type(
    "order.placed",
    title="An order was placed",
    description="A customer has completed the checkout. The order is not paid yet.",
    example={**ORDER_EXAMPLE, "status": "placed"},
)
event_type(
    "order.paid",
    title="An order was paid",
    description="The payment has been confirmed, and the order can be shipped.",
    example={**ORDER_EXAMPLE, "status": "paid"},
)
