"""The project's own API. Its serializer has the same name as one of the app's."""

from django.contrib.auth.decorators import login_not_required
from django.urls import path
from rest_framework import generics, serializers

from .checkout import pay


class EventSerializer(serializers.Serializer):
    item = serializers.CharField()
    declined = serializers.BooleanField(default=False)


class Orders(generics.CreateAPIView):
    serializer_class = EventSerializer

    def perform_create(self, serializer):
        def charge():
            if serializer.validated_data["declined"]:
                raise serializers.ValidationError("The card was declined.")

        pay(serializer.validated_data["item"], charge)


urlpatterns = [path("orders/", login_not_required(Orders.as_view()))]
