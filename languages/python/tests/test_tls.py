"""Tests which certificates a context trusts."""

import base64

import pytest
from coracle_runtime import tls


class Context(tls._SSLContext):
    """Like `ssl.SSLContext`, has a dictionary for the other attributes."""


def write_certificates(directory, *names):
    """Each certificate's content is its file name."""
    for name in names:
        body = base64.b64encode(name.encode()).decode()
        (directory / name).write_text(f"-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n")


def trusted_names(context):
    return [certificate.decode() for certificate in context.get_ca_certs(binary_form=True)]


@pytest.fixture
def context():
    return Context(tls.PROTOCOL_TLS_CLIENT)


def test_capath_trusts_only_hashed_names(context, tmp_path):
    write_certificates(tmp_path, "0123abcd.0", "0123abcd.1", "0123abcd.3", "89abcdef.1", "0123abcd.r0")
    write_certificates(tmp_path, "ca.pem", "old.crt", "76543210.0.bak", "abc.0")
    context.load_verify_locations(capath=tmp_path)
    assert trusted_names(context) == ["0123abcd.0", "0123abcd.1"]


def test_ssl_cert_dir_trusts_only_hashed_names(context, tmp_path, monkeypatch):
    write_certificates(tmp_path, "0123abcd.0", "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path / 'missing'}:{tmp_path}")
    context.set_default_verify_paths()
    assert trusted_names(context) == ["0123abcd.0"]


def test_system_directory_includes_the_bundle(context, tmp_path, monkeypatch):
    write_certificates(tmp_path, "bundle.crt", "other.crt")
    monkeypatch.setattr(tls, "SYSTEM_BUNDLE", str(tmp_path / "bundle.crt"))
    context.load_verify_locations(capath=tmp_path)
    assert trusted_names(context) == ["bundle.crt"]
