"""Serializers for an endpoint's credentials and TLS settings.

Serializers whose names end in `Shown` describe responses, which never contain secrets.
"""

from rest_framework import serializers

from ...actions.endpoints.authentication import MAX_KEY_LENGTH, MAX_PEM_LENGTH, MAX_TEXT_LENGTH
from ...actions.endpoints.fields import MAX_ID_LENGTH
from ...core.secrets import iam
from ...destinations.oauth import AUTH_METHODS
from ...destinations.secret_resolver import MAX_CREDENTIAL_LENGTH
from .fields import Choice, ExactText, StrictSerializer, Text, Timestamp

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
        help_text="The PEM-encoded private key. It is never returned. Omit it to keep the stored key.",
    )
    expires_at = Timestamp(help_text="Ignored. Accepted so that you can resubmit an object from a response.")


class OAuth(StrictSerializer):
    """An OAuth 2.0 client that obtains access tokens with the `client_credentials` grant."""

    required_fields = ("token_url", "client_id")
    token_url = Text(max_length=MAX_URL_LENGTH, help_text="The https URL that issues access tokens.")
    client_id = Text(max_length=MAX_TEXT_LENGTH, help_text="The client ID.")
    client_secret = Text(
        max_length=MAX_CREDENTIAL_LENGTH,
        write_only=True,
        help_text="The client secret, or a reference to it in an external secret store. It is never "
        "returned. Omit it to keep the stored secret.",
    )
    scope = Text(max_length=MAX_TEXT_LENGTH, help_text="The scopes to request, separated by spaces.")
    audience = Text(
        max_length=MAX_TEXT_LENGTH, help_text="The `audience` to request, if the server needs one."
    )
    resource = Text(
        max_length=MAX_TEXT_LENGTH, help_text="The `resource` (RFC 8707) to request, if the server needs one."
    )
    auth_method = Choice(
        choices=AUTH_METHODS,
        help_text="Whether the client secret is sent in the Authorization header or in the form body. By "
        "default, the header is tried first, and then the form body.",
    )


class Login(StrictSerializer):
    """Credentials for a broker, queue or bucket."""

    required_fields = ()
    username = Text(
        max_length=MAX_CREDENTIAL_LENGTH, allow_null=True, help_text="The user name or access key ID, if any."
    )
    password = Text(
        max_length=MAX_CREDENTIAL_LENGTH,
        trim_whitespace=False,
        write_only=True,
        help_text="The password, token or secret key, or a reference to it in an external secret store. It "
        "is never returned. Omit it to keep the stored password.",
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
    role_arn = Text(
        max_length=iam.MAX_ARN_LENGTH,
        allow_null=True,
        help_text="The IAM role to assume for an AWS destination, instead of `login`.",
    )
    external_id = Text(
        max_length=MAX_TEXT_LENGTH,
        allow_null=True,
        help_text="The `sts:ExternalId` for `role_arn`, which this service generates. The field is accepted "
        "so that you can resubmit an object from a response.",
    )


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
    resource = serializers.CharField(required=False)
    auth_method = serializers.CharField(required=False)


class LoginShown(serializers.Serializer):
    """A login, without its password."""

    username = serializers.CharField(allow_null=True)


class AuthenticationShown(serializers.Serializer):
    """Credentials and TLS settings, without their secrets."""

    client_certificate = ClientCertificateShown(allow_null=True)
    ca_certificates = serializers.CharField(allow_null=True)
    oauth = OAuthShown(allow_null=True)
    login = LoginShown(allow_null=True)
    role_arn = serializers.CharField(required=False)
    external_id = serializers.CharField(
        required=False, help_text="The value that the role's trust policy must require as `sts:ExternalId`."
    )


class TrustPolicyRequest(StrictSerializer):
    """The owner of the webhooks that will use a role."""

    required_fields = ()
    tenant_id = ExactText(
        max_length=MAX_ID_LENGTH,
        help_text="The tenant whose webhooks will use the role. Default: the owner of the API key, which is "
        "a tenant, a partner or the platform.",
    )
    partner_id = ExactText(
        max_length=MAX_ID_LENGTH,
        help_text="The partner whose webhooks will use the role. Cannot be combined with `tenant_id`.",
    )


class TrustPolicy(serializers.Serializer):
    """The trust policy for an IAM role. All fields are null if the operator has not enabled roles."""

    principal_arn = serializers.CharField(
        allow_null=True, help_text="The AWS identity that this service uses to assume the role."
    )
    external_id = serializers.CharField(
        allow_null=True, help_text="The `sts:ExternalId` of the webhooks' owner. It never changes."
    )
    policy = serializers.DictField(allow_null=True, help_text="The policy document to paste into IAM.")
