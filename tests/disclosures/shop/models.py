from django.conf import settings
from django.db import models


class Ticket(models.Model):
    tenant = models.CharField(max_length=20)
    title = models.CharField(max_length=100)
    email = models.CharField(max_length=100)
    author = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.DO_NOTHING)
