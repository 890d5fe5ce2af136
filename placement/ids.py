"""Identifier types that several packages use."""

from typing import NewType

BlobId = NewType("BlobId", bytes)
"""An immutable blob's id: 16 random bytes, the first of which determine its partition."""

GroupId = NewType("GroupId", bytes)
"""The id of blobs that are reclaimed together: a single blob's id or a multipart upload's id."""

UploadId = NewType("UploadId", bytes)
"""A multipart upload's id: 16 random bytes. It is also the group id of the upload's parts."""

BucketId = NewType("BucketId", bytes)
"""A bucket's id: 8 random bytes. A bucket that is deleted and created again gets a new id."""

DriveId = NewType("DriveId", bytes)
"""A drive's id: 16 random bytes in its identity file. An emptied directory gets a new id."""

Slot = NewType("Slot", int)
"""A drive's position in the cluster map. A replacement drive takes its predecessor's slot, so
placement does not change."""

Epoch = NewType("Epoch", int)
"""The version number of a cluster map, starting at 1."""

Partition = NewType("Partition", int)
"""A partition number, from 0 up to but excluding the map's partition count."""
