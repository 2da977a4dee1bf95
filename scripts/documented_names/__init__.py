"""The names that the manual of the last release shows, which later releases must keep.

Each line of tests/vectors/documented-names.txt is one promise:

    python cp.jobs.put                       an attribute; `client` and `async_client` are roots too
    call cp.jobs.put(name, spec, *, expect=) these calls are accepted; `=` marks a default
    keyword LocalCluster nodes               a keyword argument that a guide passes
    subclass LockHeld Conflict               an error's base class
    fixture heroctl                          a fixture of the pytest plugin
    command heroctl job put --file           a command or an option
    route GET /v1/jobs query selector        a route, a parameter or a field of its body
    key backup.storage.bucket                a key of server.yaml
    exit 14 conflict 409                     a reason, with its exit code and HTTP status

tests/test_documented_names.py fails if one is broken and the changelog has no upgrade step for it.
"""
