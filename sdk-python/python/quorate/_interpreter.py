"""Raises an error in a subinterpreter, before the native module is loaded: that module only works in the first interpreter of a
process that loads it."""

from concurrent import interpreters

__all__: list[str] = []

if interpreters.get_current().id != interpreters.get_main().id:
    raise ImportError(
        "quorate cannot be loaded in a subinterpreter; import it in the main interpreter "
        "(under mod_wsgi: WSGIApplicationGroup %{GLOBAL})"
    )
