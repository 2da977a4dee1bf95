"""The bodies of the API's responses, each declared once as a TypedDict. They are not public names.

A node's serializers return these types, server/schemas.py derives OpenAPI from them, and the CLI
receives them from client/typed_api.py. Import them under TYPE_CHECKING wherever startup time
matters.
"""
