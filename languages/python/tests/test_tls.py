"""Tests which certificates a context trusts."""

import base64

import pytest
from coracle_runtime import tls

# `CN=Test  CA` as a PrintableString, and the hash that OpenSSL computes for it.
SUBJECT = b"\x30\x13\x31\x11\x30\x0f\x06\x03\x55\x04\x03\x13\x08Test  CA"
HASH = "3387b84d"


class Context(tls._SSLContext):
    """Like `ssl.SSLContext`, has a dictionary for the other attributes."""


def certificate(label, subject=SUBJECT):
    """The PEM of a certificate without a key, whose serial number is `label`."""
    fields = tls.encode_der(2, label.encode()) + b"\x30\x00" * 3 + subject
    body = base64.encodebytes(tls.encode_der(0x30, tls.encode_der(0x30, fields))).decode()
    return f"-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n"


def write_certificates(directory, *names):
    for name in names:
        (directory / name).write_text(certificate(name))


def trusted_names(context):
    return [der[6 : 6 + der[5]].decode() for der in context.get_ca_certs(binary_form=True)]


@pytest.fixture
def context():
    return Context(tls.PROTOCOL_TLS_CLIENT)


def test_capath_trusts_only_hashed_names(context, tmp_path):
    write_certificates(tmp_path, f"{HASH}.0", f"{HASH}.1", f"{HASH}.3", "89abcdef.1", f"{HASH}.r0")
    write_certificates(tmp_path, "ca.pem", "old.crt", f"{HASH}.0.bak", "abc.0")
    context.load_verify_locations(capath=tmp_path)
    assert trusted_names(context) == [f"{HASH}.0", f"{HASH}.1"]


def test_ssl_cert_dir_trusts_only_hashed_names(context, tmp_path, monkeypatch):
    write_certificates(tmp_path, f"{HASH}.0", "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path / 'missing'}:{tmp_path}")
    context.set_default_verify_paths()
    assert trusted_names(context) == [f"{HASH}.0"]


def test_system_directory_includes_the_bundle(context, tmp_path, monkeypatch):
    write_certificates(tmp_path, "bundle.crt", "other.crt")
    monkeypatch.setattr(tls, "SYSTEM_BUNDLE", str(tmp_path / "bundle.crt"))
    context.load_verify_locations(capath=tmp_path)
    assert trusted_names(context) == ["bundle.crt"]


def test_capath_ignores_certificates_whose_subject_has_another_hash(context, tmp_path):
    write_certificates(tmp_path, "0123abcd.0")
    other = certificate("other", SUBJECT.replace(b"Test", b"Else"))
    malformed = "-----BEGIN CERTIFICATE-----\nMA==\n-----END CERTIFICATE-----\n"
    (tmp_path / f"{HASH}.0").write_text(other + malformed + certificate("own"))
    context.load_verify_locations(capath=tmp_path)
    assert trusted_names(context) == ["own"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_ssl_cert_file_can_have_a_byte_order_mark(context, tmp_path, monkeypatch, encoding):
    (tmp_path / "ca.pem").write_text("\ufeff" + certificate("ca"), encoding=encoding, newline="\r\n")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    context.set_default_verify_paths()
    assert trusted_names(context) == ["ca"]
