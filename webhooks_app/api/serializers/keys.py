"""The responses of the public key routes, as the OpenAPI document describes them."""

from rest_framework import serializers

from .fields import Timestamp


class VerificationKey(serializers.Serializer):
    """A public key that verifies a webhook's signatures."""

    id = serializers.CharField(help_text="The webhook's ID and the version of the key.")
    signing = serializers.ListField(
        child=serializers.CharField(), help_text="The signature schemes that use this key."
    )
    public_key = serializers.CharField()
    expires_at = Timestamp(
        allow_null=True, help_text="When the key stops being used after a rotation. Null for a current key."
    )


class VerificationKeys(serializers.Serializer):
    """The active signing keys, newest first."""

    keys = VerificationKey(many=True)


class JsonWebKey(serializers.Serializer):
    """A public key in the format of RFC 7517."""

    kid = serializers.CharField(help_text="The `keyid` in the signatures made with this key.")
    kty = serializers.ChoiceField(choices=["OKP", "EC"])
    crv = serializers.ChoiceField(choices=["Ed25519", "P-256"])
    alg = serializers.ChoiceField(choices=["EdDSA", "ES256"])
    use = serializers.ChoiceField(choices=["sig"])
    x = serializers.CharField()
    y = serializers.CharField(required=False, help_text="Only for P-256.")


class JsonWebKeySet(serializers.Serializer):
    """The active signing keys, newest first."""

    keys = JsonWebKey(many=True)
