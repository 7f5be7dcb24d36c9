"""The keys that `quorate certs` generates."""

import ssl
import subprocess

from cluster import binary

# The object identifiers id-ecPublicKey and secp256r1 in DER (RFC 5480).
P256_KEY = bytes.fromhex("0607 2a8648ce3d0201 0608 2a8648ce3d030107")


def test_generated_certificates_use_p256(tmp_path):
    commands = {"ca": ["create-ca"], "n1": ["create-node", "n1", "127.0.0.1"], "ann": ["create-client", "ann"]}
    for name, command in commands.items():
        subprocess.run([binary(), "certs", *command, "--dir", tmp_path], check=True)
        assert P256_KEY in ssl.PEM_cert_to_DER_cert((tmp_path / f"{name}.crt").read_text()), name
