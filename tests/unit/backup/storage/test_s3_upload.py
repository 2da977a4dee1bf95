"""An interrupted multipart upload keeps only the parts that match the file."""

from hashlib import md5
from types import SimpleNamespace

from heroctl_core.backup.storage.base import no_progress
from heroctl_core.backup.storage.s3_upload import PART_BYTES, Upload


def test_stored_part_with_other_bytes_is_sent_again(tmp_path):
    source = tmp_path / "source"
    with source.open("wb") as file:
        file.truncate(PART_BYTES + 1)
    parts = [
        {"PartNumber": number, "ETag": f'"{md5(data, usedforsecurity=False).hexdigest()}"'}
        for number, data in ((1, bytes(PART_BYTES)), (2, b"x"))
    ]
    responses = {
        "list_multipart_uploads": {"Uploads": [{"Key": "a", "UploadId": "interrupted"}]},
        "list_parts": {"Parts": parts},
        "upload_part": {"ETag": "new"},
        "complete_multipart_upload": {},
    }
    requests = {}

    def call(operation, **parameters):
        requests[operation] = parameters
        return responses[operation]

    client = SimpleNamespace(call=call, connections=1)
    Upload(client, "", "a", {"Metadata": {}}, no_progress).run(source)
    completed = requests["complete_multipart_upload"]["MultipartUpload"]["Parts"]
    assert completed == [parts[0], {"PartNumber": 2, "ETag": "new"}]
