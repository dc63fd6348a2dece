"""What is no finding for .ci/fuzz-api, though Schemathesis takes it for one."""

import schemathesis
from schemathesis.core.failures import ServerError
from schemathesis.openapi.checks import EnsureResourceAvailability, MissingHeaderNotRejected, RejectedPositiveData, UseAfterFree

# Requests that no schema can tell from good ones, by the words with which they are refused.
BEYOND_SCHEMAS = (
    "'cursor' does not belong to this list",
    "specify either 'key' or 'row'",
    "a name must have 1 to 1024 bytes",
    "file:///absolute/path or s3://bucket/prefix",
    "none that a list has returned",
    "needs POST /txn",
    "can keep its 'ttl'",
    "lists and conditions on ranges together",
    "recover the coordinators first",
)

# A condition that does not hold, and an Idempotency-Key that came before with another request.
DECIDED = (304, 412, 422)


@schemathesis.hook
def filter_failure(context, failure, case, response):
    if isinstance(failure, RejectedPositiveData):
        # Settings and orders depend on each other, and a version is given in one of two places.
        if case.operation.label in ("PATCH /cluster/settings", "POST /cluster/version", "POST /plan"):
            return False
        # An answer to HEAD has no words; the same is asked by GET.
        if case.method == "HEAD" and response.status_code == 400:
            return False
        return response.status_code not in DECIDED and not any(words in response.text for words in BEYOND_SCHEMAS)
    if isinstance(failure, MissingHeaderNotRejected):
        return response.status_code != 428
    if isinstance(failure, (UseAfterFree, EnsureResourceAvailability)):
        # A dry run answers 200, and neither removes nor creates a token.
        return not case.operation.path.startswith("/auth/tokens")
    if isinstance(failure, ServerError):
        # Nobody is there to join.
        return (case.operation.label, response.status_code) != ("POST /cluster/join", 503)
    return True
