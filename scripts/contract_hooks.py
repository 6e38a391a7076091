"""What `scripts/contract.sh` does not send, or sends in another form."""

import schemathesis


@schemathesis.hook
def filter_case(context, case) -> bool:
    """A header value with a control character is no HTTP (RFC 9110, 5.5): the parser turns the whole message
    away with a bare 400, before there is a request that the contract could speak of."""
    values = (case.headers or {}).values()
    return not any(ord(c) < 32 or ord(c) == 127 for value in values for c in str(value))


@schemathesis.hook
def before_call(context, case, kwargs) -> None:
    """A read that waits for an event far ahead is answered after ten seconds, and nearly every random number is far
    ahead. Such reads would take hours and never reach their handler, so they ask for the first event instead."""
    at_least = str((case.query or {}).get("at_least", ""))
    if case.meta.phase.name == "fuzzing" and at_least.isascii() and at_least.isdigit():
        case.query["at_least"] = 1
