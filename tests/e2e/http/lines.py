"""How the tool that reads the description writes a body of JSON lines; it finds this module by `SCHEMATHESIS_HOOKS`."""

import json

import schemathesis


@schemathesis.serializer("application/x-ndjson")
def lines(_context: object, value: object) -> bytes:
    rows = value if isinstance(value, list) else [value]
    return b"".join(json.dumps(row).encode() + b"\n" for row in rows if not isinstance(row, bytes))
