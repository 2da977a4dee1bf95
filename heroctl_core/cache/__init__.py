"""Local caches that mirror all rows of one resource type, fed by a node or over HTTP."""
