"""Serializers for an endpoint's credentials and TLS settings."""

from rest_framework import serializers

from ...actions.endpoints.authentication import MAX_KEY_LENGTH, MAX_PEM_LENGTH, MAX_TEXT_LENGTH
from .fields import StrictSerializer, Text, Timestamp

MAX_URL_LENGTH = 2048


class ClientCertificate(StrictSerializer):
    """A certificate that the webhook presents in the TLS handshake."""

    required_fields = ("certificate",)
    certificate = Text(
        max_length=MAX_PEM_LENGTH,
        help_text="The PEM-encoded certificate, followed by any intermediate certificates.",
    )
    key = Text(
        max_length=MAX_KEY_LENGTH,
        write_only=True,
        help_text="The PEM-encoded private key. It is never returned. Omit to keep the stored one.",
    )
    expires_at = Timestamp(help_text="Ignored. Accepted so that you can resubmit an object from a response.")


class OAuth(StrictSerializer):
    """An OAuth 2.0 client that obtains access tokens with the `client_credentials` grant."""

    required_fields = ("token_url", "client_id")
    token_url = Text(max_length=MAX_URL_LENGTH, help_text="The https URL that issues access tokens.")
    client_id = Text(max_length=MAX_TEXT_LENGTH, help_text="The client ID.")
    client_secret = Text(
        max_length=MAX_TEXT_LENGTH,
        write_only=True,
        help_text="The client secret. It is never returned. Omit to keep the stored one.",
    )
    scope = Text(max_length=MAX_TEXT_LENGTH, help_text="The scopes to request, separated by spaces.")
    audience = Text(
        max_length=MAX_TEXT_LENGTH, help_text="The `audience` to request, if the server needs one."
    )


class Login(StrictSerializer):
    """Credentials for a broker, queue or bucket."""

    required_fields = ()
    username = Text(
        max_length=MAX_TEXT_LENGTH, allow_null=True, help_text="The user name or access key ID, if any."
    )
    password = Text(
        max_length=MAX_KEY_LENGTH,
        trim_whitespace=False,
        write_only=True,
        help_text="The password, token or secret key. It is never returned. Omit to keep the stored one.",
    )


class Authentication(StrictSerializer):
    """Credentials and TLS settings, used in addition to signatures."""

    required_fields = ()
    client_certificate = ClientCertificate(
        allow_null=True, help_text="For receivers that require mutual TLS."
    )
    ca_certificates = Text(
        max_length=MAX_PEM_LENGTH,
        allow_null=True,
        help_text="PEM-encoded CA certificates that verify the receiver's certificate. They replace "
        "the public certificate authorities.",
    )
    oauth = OAuth(allow_null=True, help_text="For receivers that require an access token.")
    login = Login(allow_null=True, help_text="For brokers, queues and buckets.")


class ClientCertificateShown(serializers.Serializer):
    """A client certificate, without its key."""

    certificate = serializers.CharField()
    expires_at = serializers.DateTimeField()


class OAuthShown(serializers.Serializer):
    """An OAuth client, without its secret."""

    token_url = serializers.CharField()
    client_id = serializers.CharField()
    scope = serializers.CharField(required=False)
    audience = serializers.CharField(required=False)


class LoginShown(serializers.Serializer):
    """A login, without its password."""

    username = serializers.CharField(allow_null=True)


class AuthenticationShown(serializers.Serializer):
    """Credentials and TLS settings, without their secrets."""

    client_certificate = ClientCertificateShown(allow_null=True)
    ca_certificates = serializers.CharField(allow_null=True)
    oauth = OAuthShown(allow_null=True)
    login = LoginShown(allow_null=True)
