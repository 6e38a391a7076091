"""A real SMTP server for the tests of e-mail channels: aiosmtpd, on three free ports of loopback.

Usage: smtp_server.py FOLDER, where the folder has certificate.pem and key.pem.

It prints its ports in one line: for STARTTLS, for TLS from the start, and without TLS. The first two require a login.
It refuses recipients named "gone". Each accepted mail becomes one line of JSON in FOLDER/mails, before it is acknowledged.
It ends when its standard input is closed.
"""

import asyncio
import email
import email.policy
import json
import ssl
import sys

from aiosmtpd.smtp import SMTP, AuthResult

FOLDER = sys.argv[1]
LOGIN = (b"holdfast@shop.example", "p/w@ß".encode())


class Handler:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("gone@"):
            return "550 words of the server"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        mail = {
            "from": envelope.mail_from,
            "to": envelope.rcpt_tos,
            "is_logged_in": bool(session.authenticated),
            "subject": str(message["Subject"]),
            "has_date_and_id": "Date" in message and "Message-ID" in message,
        }
        with open(f"{FOLDER}/mails", "a") as file:
            print(json.dumps(mail), file=file)
        return "250 OK"


def authenticate(server, session, envelope, mechanism, data):
    return AuthResult(success=(data.login, data.password) == LOGIN, handled=False)


def session(**options):
    return SMTP(Handler(), hostname="mail.example", authenticator=authenticate, **options)


async def main():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(f"{FOLDER}/certificate.pem", f"{FOLDER}/key.pem")

    loop = asyncio.get_running_loop()
    servers = [
        await loop.create_server(lambda: session(tls_context=tls, require_starttls=True, auth_required=True), "127.0.0.1", 0),
        await loop.create_server(lambda: session(auth_required=True, auth_require_tls=False), "127.0.0.1", 0, ssl=tls),
        # This one would take a password in clear text.
        await loop.create_server(lambda: session(auth_require_tls=False), "127.0.0.1", 0),
    ]
    print(*(server.sockets[0].getsockname()[1] for server in servers), flush=True)
    await loop.run_in_executor(None, sys.stdin.read)


asyncio.run(main())
