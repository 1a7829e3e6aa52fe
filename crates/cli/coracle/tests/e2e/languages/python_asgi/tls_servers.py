"""An echo server that requires a client certificate, and a mail server that only offers STARTTLS."""

import asyncio
import ssl

ECHO_PORT, MAIL_PORT = 8443, 2525


async def start():
    return await asyncio.start_server(echo, "0.0.0.0", ECHO_PORT, ssl=context(True)), await asyncio.start_server(
        mail, "0.0.0.0", MAIL_PORT
    )


def context(verifies_client):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("tls.crt", "tls.key")
    context.set_alpn_protocols(["echo"])
    if verifies_client:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations("tls.crt")
    return context


async def echo(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
        await writer.drain()
    writer.close()


async def mail(reader, writer):
    writer.write(b"220 ready\r\n")
    while line := (await reader.readline()).upper():
        if line.startswith(b"STARTTLS"):
            writer.write(b"220 continue\r\n")
            await writer.start_tls(context(False))
        else:
            is_secure = writer.get_extra_info("ssl_object")
            writer.write(b"250 secure\r\n" if is_secure else b"250-hello\r\n250 STARTTLS\r\n")
