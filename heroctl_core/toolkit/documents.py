"""Read and write YAML and JSON documents. Errors name the position and hide secrets."""

from ..config.documents import locate_values, parse_values, read_text_file, read_text_stream
from ..config.yaml_foreign import parse_foreign_documents
from ..config.yaml_hints import describe_non_mapping
from ..config.yaml_text import dump as dump_yaml

__all__ = [
    "describe_non_mapping",
    "dump_yaml",
    "locate_values",
    "parse_foreign_documents",
    "parse_values",
    "read_text_file",
    "read_text_stream",
]
