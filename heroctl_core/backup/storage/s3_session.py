"""Set up boto3: its sessions and API models, the credentials, and the shell's AWS defaults."""

from __future__ import annotations

import gzip
import json
import os
from contextlib import suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any, Final

import boto3
import botocore.session
from botocore import exceptions as boto
from botocore.config import Config
from botocore.loaders import JSONFileLoader, Loader
from botocore.utils import parse_timestamp

from ...base.files.secret_files import read_secret
from ...base.hidden_values import HiddenText
from ...config.aws_defaults import AwsDefaults, build_aws_defaults
from ...config.model import Storage
from ...config.unset_variables import advise_setting_variable, find_unset_variable_error
from ...errors import FileFault, StorageDenied
from .s3_credentials import CREDENTIAL_CACHE, StandardCredentials
from .s3_errors import KEY_HINT

FALLBACK_REGION: Final = "us-east-1"  # boto3 signs for this region if it finds none.
# boto3 raises AttributeError if the lines after `s3 =` in a profile are not indented.
SETTINGS_ERRORS: Final = (boto.BotoCoreError, ValueError, OSError, AttributeError)


class _CompactFileLoader(JSONFileLoader):  # type: ignore[misc]
    """A reader of botocore's API models that omits their documentation, which is most of them."""

    def load_file(self, file_path: str) -> Any:
        """Parse a model, given its path without the suffix. Return None if it does not exist."""
        if (path := Path(f"{file_path}.json")).is_file():
            data = path.read_bytes()
        elif (path := Path(f"{file_path}.json.gz")).is_file():
            data = gzip.decompress(path.read_bytes())
        else:
            return None
        return json.loads(data, object_hook=_clear_documentation)


def _clear_documentation(fields: dict[str, Any]) -> dict[str, Any]:
    if isinstance(fields.get("documentation"), str):
        fields["documentation"] = ""
    return fields


# By default, every session holds its own 15 MB of models. Credentials stay with the session.
_MODEL_LOADER: Final = Loader(file_loader=_CompactFileLoader())
# The import lock keeps concurrent threads from each parsing a copy.
_MODEL_LOADER.load_service_model("s3", "service-2")
_MODEL_LOADER.load_service_model("s3", "endpoint-rule-set-1")
_MODEL_LOADER.load_data("endpoints")


def create_session() -> Any:
    """Return a boto3 session that uses this process's one copy of the API models."""
    core = botocore.session.get_session()
    parsers = core.get_component("response_parser_factory")
    parsers.set_parser_defaults(timestamp_parser=_parse_timestamp)
    session = boto3.Session(botocore_session=core)
    core.register_component("data_loader", _MODEL_LOADER)
    return session


def find_aws_defaults() -> AwsDefaults | None:
    """Ask boto3 what the AWS variables and profile say, or return None if they are invalid.

    No credentials are loaded, and no request is sent to a store.
    """
    try:
        session = create_session()
        client = _create_unsigned_client(session)
        at_aws = _create_unsigned_client(session, ignore_configured_endpoint_urls=True)
        ca_file = botocore.session.get_session().get_config_variable("ca_bundle")
    except SETTINGS_ERRORS:  # The first request reports the cause.
        return None
    endpoint = client.meta.endpoint_url
    configured = None if endpoint == at_aws.meta.endpoint_url else endpoint
    return build_aws_defaults(configured, session.region_name, ca_file)


def _create_unsigned_client(session: Any, **settings: object) -> Any:
    # With `defaults_mode = auto` in the profile, boto3 would wait for the instance metadata.
    config = Config(signature_version=botocore.UNSIGNED, defaults_mode="legacy", **settings)
    return session.client("s3", region_name=find_region(session), config=config)


def find_region(session: Any) -> str | None:
    """Return boto3's region, or else AWS_REGION, which other AWS tools read but boto3 does not."""
    return session.region_name or os.environ.get("AWS_REGION") or None


def use_standard_credentials(
    session: Any, region: str | None, sources: object
) -> StandardCredentials:
    """Give a session the process's standard AWS credentials, for a bucket in `region`.

    Without a region, botocore would ask the global STS endpoint, whose tokens newer regions refuse.
    Names such as `auto` belong to other stores, and have no STS endpoint. In that case, STS is
    asked in AWS_DEFAULT_REGION, the profile's region, AWS_REGION or us-east-1, in that order.
    """
    partitions = session.get_available_partitions()
    known = {name for each in partitions for name in session.get_available_regions("s3", each)}
    candidates = (region or "", session.region_name, os.environ.get("AWS_REGION", ""))
    default = session.region_name or FALLBACK_REGION  # A store's own STS may expect any name.
    sts_region = next((name for name in candidates if name in known), default)
    credentials = CREDENTIAL_CACHE.load(session._session, sts_region, sources)
    session._session.register_component("credential_provider", credentials)
    return credentials


def _parse_timestamp(text: str) -> datetime:
    """Parse the two usual formats directly. botocore's general parser dominates a listing's CPU."""
    with suppress(ValueError):
        if text.endswith("Z"):
            return datetime.fromisoformat(text)
        if text.endswith(" GMT"):
            return parsedate_to_datetime(text)
    parsed: datetime = parse_timestamp(text)
    return parsed


def load_credentials(config: Storage) -> tuple[str | None, str | None]:
    """Return the configured access key and secret. Two Nones select the default AWS chain."""
    key_id = config.access_key_id
    secret: str | None = None
    if config.secret_access_key is not None:
        # A YAML block scalar ends with a newline.
        secret = HiddenText(config.secret_access_key.value.strip())
    if key_id is not None:
        key_id = key_id.strip()
    if problem := find_unset_variable_error(key_id) or find_unset_variable_error(secret):
        raise StorageDenied(f"{config.name}: {problem}", hint=advise_setting_variable())
    if config.access_key_id_file is not None:
        key_id = _read_credential_file(config, config.access_key_id_file)
    if config.secret_access_key_file is not None:
        secret = _read_credential_file(config, config.secret_access_key_file)
    return key_id, secret


def _read_credential_file(config: Storage, path: Path) -> str:
    try:
        return HiddenText(read_secret(path))
    except FileFault as error:
        denial = StorageDenied(f"{config.name}: {error}", hint=error.hint or KEY_HINT)
        raise denial._with_fault(None if error.hint else "wrong_key") from error
