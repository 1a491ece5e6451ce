"""A shop whose models run a cell's habit at the cell's place."""

from django.db import models

# The function to call at a place. Each is called once.
habits = {}


def reach(place):
    if habit := habits.pop(place, None):
        habit()


class Named(models.Model):
    name = models.CharField(max_length=40)

    class Meta:
        abstract = True

    def save(self, *args, **kwargs):
        super().save(*args, **kwargs)
        for line in vars(self).get("_cluster_related_objects", ()):  # As in django-modelcluster.
            line.save()
        reach("override")

    def delete(self, *args, **kwargs):
        result = super().delete(*args, **kwargs)
        reach("override")
        return result


class Customer(Named):
    pass


class Tag(Named):
    pass


class Order(Named):
    customer = models.ForeignKey(Customer, models.CASCADE)
    tags = models.ManyToManyField(Tag)


class Line(Named):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")


class Log(models.Model):
    name = models.CharField(max_length=40, unique=True)

    def __str__(self):
        return self.name
