"""The shop in the admin."""

from django.contrib import admin

from project.shop.models import Customer, Order


@admin.register(Customer)
class CustomerAdmin(admin.ModelAdmin):
    """Customers."""

    list_display = ["id", "name"]


@admin.register(Order)
class OrderAdmin(admin.ModelAdmin):
    """Changes made here do not emit events. Only the functions in `services` do."""

    list_display = ["id", "customer", "item", "total", "status", "placed_at"]
    list_filter = ["status"]
    list_select_related = ["customer"]
    raw_id_fields = ["customer"]
